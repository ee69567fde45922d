"""`relet cluster demo`: three real nodes on this machine, the leader killed, and a proof taken from each copy.

machines.py   the processes: a node, a worker and a web server, three times
workload.py   the task
director.py   the course of it, and the proof
"""
