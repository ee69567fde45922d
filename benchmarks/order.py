"""Benchmark order keys: the CPU time to enqueue and run jobs, with and without keys.

Each variant has its own store. Each order key has ten jobs. The CPU time of PostgreSQL, including autovacuum, is
counted.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from itertools import count
from threading import Event

from benchmarks.core import Measurement
from benchmarks.testbed import Testbed
from relet import App

JOBS_PER_CALL = 10_000


def cost(testbed: Testbed, jobs: int, *, ordered: bool) -> tuple[float, float]:
    """Return the CPU microseconds per job to enqueue it and to run it. Also assert that ordered jobs ran in order."""
    done = Event()
    runs = count(1)
    last = dict[int, int]()
    key_count = jobs // 10
    with App(testbed.new_store()) as app:

        @app.task(name="step")
        async def step(line: int, n: int) -> None:
            if last.get(line, -1) == n - 1:
                last[line] = n
            if next(runs) == jobs:
                done.set()

        task = step.options(order="account:{line}") if ordered else step
        app.open()
        began = time.process_time() + testbed.server_cpu()
        for first in range(0, jobs, JOBS_PER_CALL):
            app.enqueue_many(
                task.call(n % key_count, n // key_count) for n in range(first, min(jobs, first + JOBS_PER_CALL))
            )
        enqueued = time.process_time() + testbed.server_cpu()
        with app.worker(slots=500):
            done.wait()
            ended = time.process_time() + testbed.server_cpu()
    assert not ordered or set(last.values()) == {9}
    return (enqueued - began) / jobs * 1e6, (ended - enqueued) / jobs * 1e6


def measure_order(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Compare jobs with and without order keys."""
    plain = cost(testbed, 10_000 * scale, ordered=False)
    enqueue, run = cost(testbed, 10_000 * scale, ordered=True)
    used = enqueue + run
    note = f"enqueue {enqueue:.1f} µs, run {run:.1f} µs"
    yield Measurement(
        testbed.engine, "CPU time per job with an order key", used, "µs", used / sum(plain), "no key", note
    )
