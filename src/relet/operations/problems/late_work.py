"""Detect tasks whose ready jobs have waited for an hour, in a queue in which other jobs still start."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from math import ceil
from shlex import quote

from relet.formats.duration import format_us
from relet.operations.problems.kinds import Kind, Problem, Problems, page_of
from relet.operations.problems.snapshot import Snapshot
from relet.records.queues import QueueInfo
from relet.rules.limits.breaker import queue_breaker, task_breaker
from relet.rules.limits.limits import parse_rates
from relet.runtime.clock import DAY, HOUR, MINUTE
from relet.store.port.problems import LateTask, Throughput

LATE_US = HOUR
FILL_US = 30 * MINUTE
"""The first part of a backlog's life, in which growth is ignored, because a backfill takes time to enqueue.

Each job that has left the backlog since then had waited at least this long. The statistics count such runs separately,
which tells them from the urgent jobs that have only passed through the queue.
"""
SHRINKING_RATIO = 1.05
"""How many jobs must leave for each that arrives, so that a steady backlog does not count as shrinking by chance."""
FULL_USE = 0.8
"""The average use from which a limit counts as used in full. Time between two jobs keeps that below 1."""


def late_work(snapshot: Snapshot, queue: QueueInfo, ready_at: int, unrunnable: Collection[str]) -> Problems:
    """Warn of jobs that have waited for an hour, if their backlog does not shrink or no job of their task starts.

    `ready_at` is when the queue's oldest job became ready. The `unrunnable` tasks have a problem of their own.
    """
    now = snapshot.now
    name = queue.name
    insights = snapshot.store.insights
    open_breakers = {row.name for row in snapshot.open_breakers}
    if now - ready_at < LATE_US or queue_breaker(name) in open_breakers:
        return
    began_at = max(ready_at, insights.queue_resumed_at(name))
    if now - began_at < LATE_US:
        return
    since_at = max(now - LATE_US, began_at + FILL_US + MINUTE) // MINUTE * MINUTE
    throughput = insights.throughput(name, since_at, MINUTE)
    if _uses_its_limit(snapshot, queue, throughput, now - since_at):
        return
    late = [
        one
        for one in sorted(insights.late_tasks(name, now - LATE_US), key=lambda one: one.ready_at)
        if one.task not in unrunnable and task_breaker(one.task) not in open_breakers
    ]
    if not late:
        return
    advice = f"start more workers: relet worker -q {quote(name)}"
    if first := _first_starved(snapshot, name, late):
        because = f"none of them has started in the last {format_us(LATE_US)}"
        advice = f"give the task a higher priority or its own queue, or {advice}"
    elif not _is_shrinking(snapshot, name, late, throughput, since_at) or _has_grown(snapshot, name, late, began_at):
        first = late[0]
        because = f"the backlog is not shrinking ({snapshot.jobs_wait(queue.ready)})"
    else:
        return
    what = f"jobs of {first.task} have waited in queue {name} for {format_us(now - first.ready_at)}, and {because}"
    page = page_of("queues", name)
    yield Problem(Kind.BACKLOG, name, "warning", what, advice, first.ready_at, page, queue=name, advisory=True)


def _uses_its_limit(snapshot: Snapshot, queue: QueueInfo, throughput: Throughput, span_us: int) -> bool:
    """Return whether a rate or a concurrency limit of the queue is used in full, now or on average over `span_us`."""
    for rate, used in zip(parse_rates(queue.rate), queue.rate_used, strict=True) if queue.rate else ():
        if max(used, throughput.ended * rate.window_us / span_us) >= FULL_USE * rate.units:
            return True
    workers = sum(worker.serves(queue.name) for worker in snapshot.claiming)
    limits = (queue.concurrency, queue.per_worker and queue.per_worker * workers)
    return any(
        limit and (queue.running >= limit or throughput.run_us >= FULL_USE * limit * span_us) for limit in limits
    )


def _first_starved(snapshot: Snapshot, queue: str, late: Sequence[LateTask]) -> LateTask | None:
    """Return the first of these tasks of which no job has run in the queue for an hour."""
    since_at = snapshot.now - LATE_US
    active = {row.task for row in snapshot.facts.activity if row.queue == queue and row.ran_at > since_at}
    if any(one.task not in active for one in late):
        active |= {run.task for run in snapshot.runs if run.queue == queue}
    return next((one for one in late if one.task not in active), None)


def _has_grown(snapshot: Snapshot, queue: str, late: Sequence[LateTask], began_at: int) -> bool:
    """Return whether a backlog has grown over its whole life, or the last day, as it can while it shrinks between batches."""
    since_at = ceil(max(snapshot.now - DAY, began_at + FILL_US + MINUTE) / HOUR) * HOUR
    if since_at >= snapshot.now - LATE_US:
        return False
    return not _is_shrinking(snapshot, queue, late, snapshot.store.insights.throughput(queue, since_at, HOUR), since_at)


def _is_shrinking(
    snapshot: Snapshot, queue: str, late: Sequence[LateTask], throughput: Throughput, since_at: int
) -> bool:
    """Return whether more jobs have left the late priorities of a queue since a time than have joined them."""
    running = [run for run in snapshot.runs if run.queue == queue and run.task not in snapshot.endless_tasks]
    left = throughput.ended - throughput.prompt + sum(run.ready_at < since_at for run in running)
    if left <= 0:
        return False
    enough = ceil(left / SHRINKING_RATIO)
    return snapshot.store.insights.estimate_arrivals(queue, {one.rank for one in late}, since_at, enough) < enough
