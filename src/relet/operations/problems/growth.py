"""Decide whether a backlog keeps growing, from the jobs that have joined it and those that have left it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from math import ceil, inf
from typing import NamedTuple

from relet.job.job import options_of
from relet.job.state import State
from relet.operations.problems.snapshot import Snapshot
from relet.records.queues import QueueInfo
from relet.rules.limits.limits import Rate, parse_rates
from relet.runtime.clock import DAY, HOUR, MINUTE
from relet.store.port.problems import LimitBacklog, Throughput
from relet.store.port.rows import JobFilter

FILL_US = 30 * MINUTE
"""The first part of a backlog's life, in which growth is ignored, because a backfill takes time to enqueue.

Each job that has left the backlog since then had waited at least this long. The statistics count such runs separately,
which tells them from the urgent jobs that have only passed through the queue.
"""
GROWING_RATIO = 1.2
"""How many jobs must arrive for each that leaves, so that a steady backlog does not count as growing by chance."""
GROWING_US = 2 * HOUR
"""How long jobs must have waited before their backlog counts as one that keeps growing."""
BY_MINUTE_US = 4 * HOUR
"""How far back a backlog at a limit is judged by minutes. Whole hours would make a young one's warning come and go."""
MAX_RATE_WINDOW_US = 31 * DAY
MAX_ARRIVALS = 50_000
"""The most jobs at a `Limit` that are counted for one period. A busier period is judged by a part of it."""
MAX_KEYS = 100
MAX_PREDECESSORS = 100


class Period(NamedTuple):
    """A span of time, and the number of jobs that have left a backlog in it."""

    since_at: int
    until_at: int
    left: float

    @property
    def span_us(self) -> int:
        return self.until_at - self.since_at


CountSince = Callable[[int, int], int]
"""A function that counts runs, given the time of the first statistics to read and the length of their steps."""


def whole_hours_since(now: int, began_at: int) -> int | None:
    """Return the first whole hour after a backlog had filled, at most a day ago, or None if that is in the last hour."""
    since_at = ceil(max(now - DAY, began_at + FILL_US + MINUTE) / HOUR) * HOUR
    return since_at if since_at < now - HOUR else None


def _periods(now: int, began_at: int, left_since: CountSince, least_per_us: float) -> tuple[Period, Period]:
    """Return the last hour of a backlog at a limit, and its life before that, up to a day ago."""
    filled_at = max(now - DAY, began_at + FILL_US + MINUTE)
    step_us = MINUTE if now - filled_at <= BY_MINUTE_US else HOUR
    first_at = ceil(filled_at / step_us) * step_us
    hour_at = (now - HOUR) // MINUTE * MINUTE
    lately = left_since(hour_at, MINUTE)
    before = left_since(first_at, step_us) - lately
    return (
        Period(hour_at, now + 1, max(lately, least_per_us * (now - hour_at))),
        Period(first_at, hour_at, max(before, least_per_us * (hour_at - first_at))),
    )


def _long_term_pace(now: int, rates: Sequence[Rate], ended_since: CountSince) -> float:
    """Return the runs per microsecond over the longest window of these rates, or 0 if that is at most an hour.

    A rate such as "1000/day" starts its jobs together. The idle hours in between do not show that a backlog grows.
    """
    window_us = min(MAX_RATE_WINDOW_US, max((rate.window_us for rate in rates), default=0))
    return ended_since((now - window_us) // HOUR * HOUR, HOUR) / window_us if window_us > HOUR else 0


# ── Ready jobs ──


def ready_jobs_grow(snapshot: Snapshot, queue: str, ranks: Collection[int], lately: Period, before: Period) -> bool:
    """Return whether the ready jobs of these ranks have clearly grown both in the last hour and before.

    One more batch on top of a backlog that was shrinking is therefore not enough.
    """
    new, in_all = (_arrivals_since(snapshot, queue, ranks, period.since_at) for period in (lately, before))
    return new > GROWING_RATIO * lately.left and in_all - new > GROWING_RATIO * before.left


def outgrows_queue_limit(snapshot: Snapshot, queue: QueueInfo, ranks: Collection[int], began_at: int) -> bool:
    """Return whether the ready jobs of a queue that uses its limit in full keep growing."""
    now = snapshot.now
    name = queue.name
    throughput = snapshot.store.insights.throughput

    def left_since(at: int, step_us: int) -> int:
        return left_ready_since(snapshot, name, throughput(name, at, step_us), at)

    rates = parse_rates(queue.rate) if queue.rate else ()
    pace = _long_term_pace(now, rates, lambda at, step_us: throughput(name, at, step_us).ended)
    return ready_jobs_grow(snapshot, name, ranks, *_periods(now, began_at, left_since, pace))


def left_ready_since(snapshot: Snapshot, queue: str, throughput: Throughput, since_at: int) -> int:
    """Count the jobs that have left a queue's backlog since a time, given its throughput since then."""
    running = [run for run in snapshot.runs if run.queue == queue and run.task not in snapshot.endless_tasks]
    return max(0, throughput.ended - throughput.prompt + sum(run.ready_at < since_at for run in running))


def _arrivals_since(snapshot: Snapshot, queue: str, ranks: Collection[int], since_at: int) -> float:
    """Estimate the arrivals. The cap rises only as far as needed, because a higher one takes a thinner sample."""
    cap = 1_000
    while (arrivals := snapshot.store.insights.estimate_arrivals(queue, ranks, since_at, cap)) >= cap:
        cap *= 10
    return arrivals


# ── Jobs that wait for a `Limit` ──


def outgrows_limit(snapshot: Snapshot, backlog: LimitBacklog, began_at: int) -> bool:
    """Return whether the jobs that wait for a `Limit` keep growing, by the rule of `ready_jobs_grow`."""
    now = snapshot.now
    insights = snapshot.store.insights
    if not insights.count_held(backlog, now - HOUR - MINUTE, now + 1, 1):
        return False
    tasks = set(_tasks_of(snapshot, backlog))

    def left_since(at: int, step_us: int) -> int:
        return insights.count_runs(tasks, at, step_us)

    limit = insights.limit(backlog.limit, 0)
    rates = limit.rule.rates if limit else ()
    pace = _long_term_pace(now, rates, left_since)
    lately, before = _periods(now, began_at, left_since, pace)
    if backlog.has_keys and not pace and left_since(max(now - DAY, began_at) // HOUR * HOUR, HOUR) <= lately.left:
        return False  # Nothing ran before the last hour, as during a key's pause, whose end is not recorded.
    # The runs include those that did not wait, such as other customers'. No more can have left than the rates allow.
    keys = insights.count_waiting_keys(backlog.limit, MAX_KEYS)
    most_per_us = min(keys * rate.units / rate.window_us for rate in rates) if rates and keys < MAX_KEYS else inf
    return all(
        _has_grown_in(snapshot, backlog, period._replace(left=min(period.left, most_per_us * period.span_us)))
        for period in (lately, before)
    )


def _tasks_of(snapshot: Snapshot, backlog: LimitBacklog) -> Iterator[tuple[str, str]]:
    """Yield the queues and tasks of a backlog's late jobs, and of the jobs that have just left it.

    Without the second group, nothing would seem to have left when one task's backfill ends and another's begins.
    """
    insights = snapshot.store.insights
    late = insights.late_held_tasks(backlog, snapshot.now - HOUR)
    if not late:
        return
    yield from late
    for job in insights.jobs(JobFilter(State.SUCCEEDED, before=min(late.values()), limit=MAX_PREDECESSORS)):
        has_waited = (job.started_at or 0) - job.created_at >= FILL_US
        if has_waited and any(name == backlog.limit for name, _, _ in options_of(job.options).gates):
            yield job.queue, job.task


def _has_grown_in(snapshot: Snapshot, backlog: LimitBacklog, period: Period) -> bool:
    enough = int(GROWING_RATIO * period.left) + 1
    cap = min(enough, MAX_ARRIVALS)
    margin_us = period.span_us * (enough - cap) // enough // 2
    since_at = period.since_at + margin_us
    until_at = period.until_at - margin_us
    return snapshot.store.insights.count_held(backlog, since_at, until_at, cap) >= cap
