"""Soak test: run real processes under faults for minutes or hours, then check the recorded history.

python -m tests.soak [--seconds 60 | --kills N] [--engine sqlite|postgres|both] [--workers 4] [--seed N]
                     [--outage-grace 1m] [--keep DIR] [--json] [--tables FILE]

tasks.py       async, thread and process tasks, including failing, unique, snoozing and poison ones
ledger.py      event logs that jobs and producers write outside the store
produce.py     a producer that enqueues, cancels, retries dead letters, and logs what was acknowledged
workers.py     worker processes, restarted when they exit
faults.py      SIGKILL, SIGSTOP for longer than the lease, SIGTERM, server restarts, a held write lock
supervised.py  with --kills: workers under `relet up`, whose supervisor is killed at random moments
runner.py      the phases of one run
checker.py     turns the logs and rows into violations and statistics, without I/O
retention.py   a separate scenario without faults, which checks that old history is deleted
"""
