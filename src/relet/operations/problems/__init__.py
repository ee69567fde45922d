"""Detect the current problems, such as stalled queues and lost workers.

`relet status`, `relet doctor`, the dashboard, metrics and alerts all show this same list.
"""
