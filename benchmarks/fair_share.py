"""Benchmarks of fair sharing between tenants: enqueueing and claiming jobs with tenants, compared with plain jobs."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator, Sequence

from benchmarks import raw
from benchmarks.core import Measurement
from benchmarks.testbed import Testbed
from relet.job.job import NewJob, Options
from relet.job.settlement import Settle
from relet.store.port.store import Store
from relet.store.port.values import ClaimRequest, JobUpdates, Lane, SessionInfo

KINDS: dict[str, Callable[[int], Options]] = {
    "plain": lambda _n: Options(),
    "one tenant": lambda _n: Options(fair="acme"),
    "100 tenants": lambda n: Options(fair=f"tenant {n % 100}"),
}
INITIAL_BACKLOG = 10_000
"""The number of jobs that already wait in each queue when the measurement starts."""


def jobs(kind: str, count: int) -> list[NewJob]:
    """Build `count` jobs of one kind, in the queue named after that kind."""
    options = {n: KINDS[kind](n) for n in range(min(count, 100))}
    return [NewJob(job_id, raw.TASK, kind, options=options[n % 100]) for n, job_id in enumerate(raw.IDS.jobs(count))]


def time_each_kind(rounds: int, action: Callable[[str], None]) -> dict[str, float]:
    """Return the median microseconds of `action` for each kind of job, alternating between the kinds."""
    took: dict[str, list[float]] = {kind: [] for kind in KINDS}
    for number in range(rounds):
        for kind in KINDS:
            began = time.perf_counter()
            action(kind)
            if number >= rounds // 10:
                took[kind].append(time.perf_counter() - began)
    return {kind: statistics.median(times) * 1e6 for kind, times in took.items()}


def enqueue_costs(store: Store, size: int, rounds: int) -> dict[str, float]:
    """Return the median microseconds of a call that enqueues `size` jobs, for each kind of job."""
    ready = {kind: iter([jobs(kind, size) for _ in range(rounds)]) for kind in KINDS}
    return time_each_kind(rounds, lambda kind: discard(store.enqueue(next(ready[kind]))))


def turn_costs(store: Store, size: int, rounds: int) -> dict[str, float]:
    """Return the median microseconds of a transaction that settles and claims `size` jobs, for each kind of job."""
    session_id = raw.IDS.session()
    store.open_session(SessionInfo(session_id, "bench", "bench", 1, tuple(KINDS), (raw.TASK,)), 3_600_000_000)
    settles: dict[str, Sequence[Settle]] = dict.fromkeys(KINDS, ())

    def turn(kind: str) -> None:
        result = store.turn(session_id, settles[kind], JobUpdates(), ClaimRequest(size, (Lane(kind, -1),), (raw.TASK,)))
        assert len(result.claims) == size
        settles[kind] = raw.successes(result.claims)

    return time_each_kind(rounds, turn)


def discard(_answers: object) -> None:
    """Discard a return value, so that a lambda returns None."""


def measure_fair_share(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Compare the enqueue and claim costs of jobs with tenants against those of plain jobs."""
    with testbed.open_store(testbed.new_store()) as store:
        for kind in KINDS:
            store.enqueue(jobs(kind, INITIAL_BACKLOG))
        for label, costs, size in (
            ("enqueue of 1", enqueue_costs(store, 1, 40 * scale), 1),
            ("enqueue of 1,000", enqueue_costs(store, 1_000, 3 * scale), 1_000),
            ("turn of 1", turn_costs(store, 1, 40 * scale), 1),
            ("turn of 100", turn_costs(store, 100, 8 * scale), 100),
        ):
            for kind, us in costs.items():
                name = f"{label}, {kind}"
                if kind == "plain":
                    yield Measurement(testbed.engine, name, us / size, "µs per job")
                else:
                    yield Measurement(testbed.engine, name, us / size, "µs per job", us / costs["plain"], "plain")
