"""Benchmarks of queue limits: their cost when claiming 1, 10 or 100 jobs at a time, and the effect of a blocked queue
on other queues.
"""

from __future__ import annotations

import os
import statistics
import time
from collections.abc import Iterator
from itertools import cycle

from benchmarks import raw
from benchmarks.core import Measurement
from benchmarks.testbed import Testbed, wait_for
from relet.job.job import NewJob
from relet.job.settlement import Settle
from relet.rules.limits.limits import QueueRule, parse_rates
from relet.store.port.store import Store
from relet.store.port.values import ClaimRequest, JobUpdates, Lane, SessionInfo

RULES = {
    "no limit": None,
    "concurrency": QueueRule(concurrency=1_000_000),
    "rate": QueueRule(rates=parse_rates("1000000/min")),
    "concurrency and two rates": QueueRule(1_000_000, None, parse_rates("100000/s;1000000/min")),
}


def turn_costs(store: Store, size: int, rounds: int) -> dict[str, float]:
    """Return the median microseconds of a transaction that settles and claims `size` jobs, for each kind of queue
    limit.

    The kinds alternate within one run.
    """
    session_id = raw.IDS.session()
    store.open_session(SessionInfo(session_id, "bench", "bench", 1, tuple(RULES), (raw.TASK,)), 3_600_000_000)
    settles: dict[str, list[Settle]] = {}
    took: dict[str, list[float]] = {name: [] for name in RULES}
    for name, rule in RULES.items():
        store.enqueue([NewJob(job_id, raw.TASK, name) for job_id in raw.IDS.jobs(size * (rounds + 2))])
        settles[name] = []
        if rule is not None:
            store.limit_queue(name, rule, "bench")
    for number, name in zip(range(rounds * len(RULES)), cycle(RULES)):
        request = ClaimRequest(size, (Lane(name, -1),), (raw.TASK,), limited=() if RULES[name] is None else (name,))
        began = time.perf_counter()
        turn = store.turn(session_id, settles[name], JobUpdates(), request)
        if number >= 5 * len(RULES):
            took[name].append(time.perf_counter() - began)
        assert len(turn.claims) == size
        settles[name] = raw.successes(turn.claims)
    return {name: statistics.median(times) * 1e6 for name, times in took.items()}


def measure_queue_limits(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Compare each kind of queue limit with a queue that has no limit."""
    for size in (1, 10, 100):
        with testbed.open_store(testbed.new_store()) as store:
            costs = turn_costs(store, size, 30 * scale if size < 100 else 10 * scale)
        for name, us in costs.items():
            label = f"turn of {size}, {name}"
            if name == "no limit":
                yield Measurement(testbed.engine, label, us / size, "µs per job")
            else:
                yield Measurement(testbed.engine, label, us / size, "µs per job", us / costs["no limit"], "no limit")
    yield from measure_blocked_queue(testbed, scale)


def measure_blocked_queue(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Compare a worker's throughput on one queue while a limit holds back many jobs in another queue, or
    just one job.
    """
    total = 5_000 * scale
    rates = [
        (rate_beside_blocked_queue(testbed, total, 1), rate_beside_blocked_queue(testbed, total, 100_000 * scale))
        for _ in range(3)
    ]
    alone, with_backlog = (statistics.median(samples) for samples in zip(*rates, strict=True))
    label = f"drain beside {100_000 * scale:,} jobs held back by a limit"
    yield Measurement(testbed.engine, label, with_backlog, "jobs/s", with_backlog / alone, "one such job")


def rate_beside_blocked_queue(testbed: Testbed, total: int, held_back: int) -> float:
    """Return a worker's jobs per second while a limit holds back `held_back` jobs in another queue."""
    url = testbed.new_store()
    with testbed.open_store(url) as store:
        ids = raw.IDS.jobs(held_back + 1)
        for first in range(0, len(ids), 100_000):
            store.enqueue([NewJob(job_id, raw.TASK, "full") for job_id in ids[first : first + 100_000]])
        store.limit_queue("full", QueueRule(1), "bench")
        session_id = raw.open_session(store)
        assert store.turn(
            session_id, (), JobUpdates(), ClaimRequest(1, (Lane("full", -1),), (raw.TASK,), limited=("full",))
        ).claims
        store.enqueue(raw.jobs(total))
        os.sync()  # Flush the enqueue's pending writes, so that they do not count against the worker.
        time.sleep(1)
        process = testbed.worker(url, slots=1000, queues="full=1,default=1")
        wait_for(lambda: testbed.runs()[0] >= total, 120)
        runs, first_at, last_at = testbed.runs()
        testbed.stop_process(process)
    assert runs == total
    return total / (last_at - first_at)
