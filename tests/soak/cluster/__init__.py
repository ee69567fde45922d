"""A cluster under seeded faults: `python -m tests.soak.cluster`. Linux, with user namespaces, `ip` and etcd.

Three machines, each a network and a process namespace, are set up with the commands of the manual. Each runs `relet up` with
a worker and a producer. All of it is inside a network namespace of its own, which has no way out.

machines.py   the machines and their cables        tasks.py   what runs on them
faults.py     what is done to them                 trial.py   one run, and its verdict
"""
