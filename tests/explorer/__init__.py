"""Search for races on PostgreSQL, by running concurrent operations one SQL statement at a time.

    python -m tests.explorer [--theme rerun outbox+order] [--programs N] [--minutes M] [--seed FIRST]
    python -m tests.explorer --replay build/explorer/rerun-17.json [--shrink "too many jobs"]

A program is a list of operations of producers, workers and operators. They start in order, each on its own connections.
An operation can pause until later ones have started: before a statement, inside a statement that has taken its
snapshot, or in the application's open transaction. One that waits for a lock lets the next one run. Timeouts are off,
and only the explorer moves the clock, so a replay does not depend on the machine's speed. It can differ only where the
server chooses: between two statements that one commit unblocks, or between the members of a deadlock.

A finding is a broken guarantee, an unexpected error such as `Contended`, a deadlock, or a worker that waits for the
application's transaction. When you have mended one, move its shrunk program to `programs/`, which CI replays.

Start reading at `program.py` and `explorer.py`. The other files are:

    interleaving    scheduler.py, execution.py, hooks.py, server.py
    operations      process.py, worker.py, client.py, tasks.py, actions.py, maintenance.py
    judging         history.py, checks/, drain.py, report.py, accepted.py
    searching       search.py, themes.py, generate.py, calls.py, pauses.py, shrink.py

The explorer does not see a real worker's threads, timeouts, poolers, breakers, budgets or the dropping of partitions.
"""
