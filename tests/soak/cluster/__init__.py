"""Soak test of a cluster under seeded faults: `python -m tests.soak.cluster`.

It needs Linux with user namespaces, `ip` and etcd. Three machines, each a network and a PID namespace, are set up with
the documented commands. Each runs `relet up` with a worker and a producer. Everything runs inside a network namespace
without outside access.

A simulated power cut kills all processes, and removes the last second of unsynced writes from each SQLite file. It
never removes writes from etcd's own files, so the test does not check whether etcd syncs them correctly.

    machines.py   the machines and their network     tasks.py   the tasks and the producer
    faults.py     the injected faults                trial.py   one run and its checks
"""
