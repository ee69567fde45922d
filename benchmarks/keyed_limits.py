"""Benchmarks of keyed limits (`Limit`).

They compare claiming limited jobs with claiming plain jobs, and measure whether many jobs waiting for a limit slow down
a queue without limits.
"""

from __future__ import annotations

import os
import statistics
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import cycle

from benchmarks import raw
from benchmarks.core import Measurement
from benchmarks.testbed import Testbed, wait_for
from relet.job.job import Claim, NewJob, Options
from relet.job.outcome import Ended
from relet.job.settlement import Settle
from relet.job.state import State
from relet.rules.limits.limits import QueueRule, parse_rates
from relet.store.port.store import Store
from relet.store.port.values import ClaimRequest, JobUpdates, Lane, SessionInfo

PLAIN = "plain"
NO_LIMITS = "no limits anywhere"
WAITING_BATCHES = 50
"""The number of limited jobs of each kind that wait while plain jobs are measured, as a multiple of the claim size."""
KINDS: dict[str, Callable[[int], tuple[str, str]]] = {
    "one key, with waiting jobs": lambda _n: ("one", ""),
    "100 keys, with waiting jobs": lambda n: ("many", str(n % 100)),
    "one key with a rate": lambda _n: ("rated", ""),
}
"""The kinds of limited jobs, each in its own queue. The function maps a job's number to its limit name and key."""


def rules(size: int) -> dict[str, QueueRule]:
    """Return limits that admit twice the claim size, so that one batch is ready while another runs.

    Each finished job admits one more. The rate is high enough to admit every job.
    """
    rate = parse_rates("1000000/min")
    return {
        "one": QueueRule(2 * size),
        "many": QueueRule(2 * size // 100 + 2),
        "rated": QueueRule(2 * size, None, rate),
    }


def limited_jobs(kind: str, count: int) -> list[NewJob]:
    """Build `count` jobs of one kind, in the queue named after that kind."""
    options = [Options(gates=((*KINDS[kind](n), 1),)) if kind != PLAIN else Options() for n in range(100)]
    return [NewJob(job_id, raw.TASK, kind, options=options[n % 100]) for n, job_id in enumerate(raw.IDS.jobs(count))]


def turn_costs(store: Store, size: int, rounds: int) -> dict[str, float]:
    """Return the median microseconds of a transaction that settles and claims `size` jobs, for each kind of job."""
    return median_turn_costs({kind: (store, kind) for kind in (PLAIN, *KINDS)}, size, rounds)


def plain_costs(store: Store, unlimited_store: Store, size: int, rounds: int) -> dict[str, float]:
    """Return the median microseconds per transaction of plain jobs, in a store where limited jobs wait and in one
    without.

    Only plain jobs are claimed, because claiming other kinds in between would make the two database files differ.
    """
    for kind in KINDS:
        store.enqueue(limited_jobs(kind, size * WAITING_BATCHES))
    return median_turn_costs({PLAIN: (store, PLAIN), NO_LIMITS: (unlimited_store, PLAIN)}, size, rounds)


def median_turn_costs(kinds: Mapping[str, tuple[Store, str]], size: int, rounds: int) -> dict[str, float]:
    """Return the median microseconds of a settle-and-claim transaction for each kind of job, alternating between the
    kinds.
    """
    session_ids = {store: open_session(store) for store, _ in kinds.values()}
    took = {kind: list[float]() for kind in kinds}
    for store, kind in kinds.values():
        store.enqueue(limited_jobs(kind, size * (rounds + 2)))
    settles: dict[str, Sequence[Settle]] = dict.fromkeys(kinds, ())
    for number, (name, (store, kind)) in zip(range(rounds * len(kinds)), cycle(kinds.items())):
        began = time.perf_counter()
        turn = store.turn(
            session_ids[store], settles[name], JobUpdates(), ClaimRequest(size, (Lane(kind, -1),), (raw.TASK,))
        )
        if number >= 5 * len(kinds):
            took[name].append(time.perf_counter() - began)
        assert len(turn.claims) == size, name
        settles[name] = successes(turn.claims)
    return {name: statistics.median(times) * 1e6 for name, times in took.items()}


def successes(claims: Sequence[Claim]) -> list[Settle]:
    """Build successful settles that carry the flags of their claims, as a worker's do.

    The flags select the store's code path.
    """
    return [Settle(c.job_id, c.epoch, Ended.SUCCESS, State.SUCCEEDED, flags=c.flags, result="null") for c in claims]


def open_session(store: Store) -> bytes:
    """Open a worker session that claims from all queues of this benchmark, and return its id."""
    session_id = raw.IDS.session()
    store.open_session(SessionInfo(session_id, "bench", "bench", 1, (PLAIN, *KINDS), (raw.TASK,)), 3_600_000_000)
    return session_id


def measure_keyed_limits(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Compare each kind of limited job with plain jobs, and measure a plain queue while many jobs wait for a limit."""
    for size in (1, 10, 100):
        rounds = 30 * scale if size < 100 else 10 * scale
        with (
            testbed.open_store(testbed.new_store()) as store,
            testbed.open_store(testbed.new_store()) as unlimited_store,
        ):
            set_limits(store, size)
            plain = plain_costs(store, unlimited_store, size, rounds)
        yield turn_measurement(testbed, size, PLAIN, plain[PLAIN], plain[NO_LIMITS], "a store without limits")
        with testbed.open_store(testbed.new_store()) as store:
            set_limits(store, size)
            costs = turn_costs(store, size, rounds)
        for kind in KINDS:
            yield turn_measurement(testbed, size, kind, costs[kind], costs[PLAIN], PLAIN)
    yield from measure_limit_waiters(testbed, scale)


def set_limits(store: Store, size: int) -> None:
    """Write the benchmark's limits to the store."""
    for name, rule in rules(size).items():
        store.set_limit(name, rule, "bench")


def turn_measurement(testbed: Testbed, size: int, kind: str, us: float, base_us: float, against: str) -> Measurement:
    """Build the measurement of the time per job for one kind of job and one claim size."""
    return Measurement(testbed.engine, f"turn of {size}, {kind}", us / size, "µs per job", us / base_us, against)


def measure_limit_waiters(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Compare a worker's throughput on a plain queue when many jobs wait for a limit, and when only one does."""
    total = 5_000 * scale
    waiting = 100_000 * scale
    alone, _ = rates_with_waiters(testbed, total, 1)
    with_waiters, enqueued = rates_with_waiters(testbed, total, waiting)
    yield Measurement(testbed.engine, f"enqueue into a line of up to {waiting:,}", enqueued, "jobs/s")
    yield Measurement(
        testbed.engine,
        f"drain beside {waiting:,} jobs that wait for a limit",
        with_waiters,
        "jobs/s",
        with_waiters / alone,
        "one such job",
    )


def rates_with_waiters(testbed: Testbed, total: int, waiting: int) -> tuple[float, float]:
    """Return a worker's jobs per second while `waiting` jobs wait for a limit, and the enqueue rate of those jobs.

    The worker's rate is the median of three runs.
    """
    url = testbed.new_store()
    rates = list[float]()
    with testbed.open_store(url) as store:
        store.set_limit("one", QueueRule(1), "bench")
        jobs = limited_jobs("one key, with waiting jobs", waiting + 1)
        began = time.perf_counter()
        for first in range(0, len(jobs), 10_000):
            store.enqueue(jobs[first : first + 10_000])
        enqueued = len(jobs) / (time.perf_counter() - began)
        for _ in range(3):
            for slot in testbed.home.glob("*.slot"):
                slot.unlink()
            store.enqueue(raw.jobs(total))
            os.sync()  # Flush the enqueue's pending writes, so that they do not count against the worker.
            time.sleep(1)
            process = testbed.worker(url, slots=1000, queues="default=1")
            wait_for(lambda: testbed.runs()[0] >= total, 120)
            _, first_at, last_at = testbed.runs()
            testbed.stop_process(process)
            rates.append(total / (last_at - first_at))
    return statistics.median(rates), enqueued
