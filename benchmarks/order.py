"""What order by key costs: processor time from the enqueue to the end of all jobs, with keys and without.

python -m benchmarks.order URL [JOBS]

The store at URL must be migrated and empty. There is one line for ten jobs.
A PostgreSQL server's time counts, if it is on this host.
"""

from __future__ import annotations

import os
import sys
import time
from contextlib import suppress
from itertools import count
from pathlib import Path
from threading import Event

from relet import App

CALL = 10_000


def server_seconds(url: str) -> float:
    """Processor time of the server's processes that serve this database now."""
    if url.startswith("sqlite"):
        return 0.0
    import psycopg

    ticks = 0
    with psycopg.connect(url) as connection:
        for (pid,) in connection.execute("select pid from pg_stat_activity where datname = current_database()"):
            with suppress(OSError):
                ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")


def cost(url: str, jobs: int, *, ordered: bool) -> tuple[float, float]:
    """Microseconds for a job, to enqueue it and to run it. Checks the order as well."""
    done, runs, last, lines = Event(), count(1), dict[int, int](), jobs // 10
    with App(url) as app:

        @app.task(name="step")
        async def step(line: int, n: int) -> None:
            if last.get(line, -1) == n - 1:
                last[line] = n
            if next(runs) == jobs:
                done.set()

        task = step.options(order="account:{line}") if ordered else step
        app.open()
        began = time.process_time() + server_seconds(url)
        for first in range(0, jobs, CALL):
            app.enqueue_many(task.call(n % lines, n // lines) for n in range(first, min(jobs, first + CALL)))
        enqueued = time.process_time() + server_seconds(url)
        with app.worker(slots=500):
            done.wait()
            ended = time.process_time() + server_seconds(url)
    assert not ordered or set(last.values()) == {9}
    return (enqueued - began) / jobs * 1e6, (ended - enqueued) / jobs * 1e6


def main(url: str, jobs: str = "100000") -> None:
    """Measure both, and print them."""
    plain, ordered = cost(url, int(jobs), ordered=False), cost(url, int(jobs), ordered=True)
    for name, (enqueue, run) in (("plain", plain), ("ordered", ordered)):
        print(f"{name:8} enqueue {enqueue:5.1f} µs  run {run:5.1f} µs  {(enqueue + run) / sum(plain):.2f} x")


if __name__ == "__main__":
    main(*sys.argv[1:])
