"""Detect jobs that have waited longer than their queue's `max_wait`, either for a worker or for a shared limit."""

from __future__ import annotations

from collections.abc import Sequence
from shlex import quote

from msgspec.structs import replace

from relet.formats.duration import format_us
from relet.operations.problems.kinds import Kind, Problem, Problems, page_of
from relet.operations.problems.late_work import LATE_US, uses_its_limit, with_slowdown
from relet.operations.problems.runs import tasks_of
from relet.operations.problems.snapshot import Snapshot, max_wait_us_of
from relet.records.formatting import to_epoch_us
from relet.records.queues import HeldJobs, QueueInfo
from relet.runtime.clock import MINUTE


def past_max_wait(snapshot: Snapshot, queue: QueueInfo, ready_at: int, causes: Sequence[str]) -> Problems:
    """Report a queue whose oldest job, which became ready at `ready_at`, has waited longer than its `max_wait`."""
    if (late_at := _late_since(snapshot, queue, ready_at)) is None:
        return
    began_at = late_at - (max_wait_us_of(queue) or 0)
    late = [one for one in snapshot.store.insights.late_tasks(queue.name, began_at) if one.task != snapshot.hidden_task]
    task = min(late, key=lambda one: one.ready_at).task if late else ""
    holder, advice = _what_holds_ready_jobs(snapshot, queue, task, began_at)
    what = _describe(snapshot, queue, task, ready_at, holder, queue.ready)
    yield with_slowdown(snapshot, _backlog(queue, what, advice, late_at, causes), began_at)


def _what_holds_ready_jobs(snapshot: Snapshot, queue: QueueInfo, task: str, began_at: int) -> tuple[str, str]:
    """Return the words that say what a late job waits for, and the advice. Workers are advised only if they can help."""
    name = queue.name
    for held in queue.held:
        if held.cause == "queue_pause":
            return " behind the queue's pause", f"relet queues resume {quote(name)}"
        if held.cause == "breaker" and held.task in ("", task):
            return f" behind {held.held_by}", f"relet breakers show {quote(held.name)}"
    if queue.concurrency or queue.rate:
        since_at = max(began_at, snapshot.now - LATE_US) // MINUTE * MINUTE
        throughput = snapshot.store.insights.throughput(name, since_at, MINUTE)
        if uses_its_limit(snapshot, replace(queue, per_worker=None), throughput, snapshot.now - since_at):
            advice = f"raise the limit if that is safe: relet queues limit {quote(name)}"
            return f" behind the queue's limit of {queue.limit}", advice
    advice = f"start more workers: {snapshot.advice.worker_for(name)}"
    workers = {worker.name for worker in snapshot.claiming if worker.serves(name)}
    busy = [run for run in snapshot.runs if run.worker in workers]
    if task and any(run.task != task for run in busy):
        advice += f"; or give {task} a higher priority or its own workers"
    return f" while the workers run {tasks_of(busy)}" if busy else "", advice


def late_behind_limits(snapshot: Snapshot) -> Problems:
    """Report each queue in which a job has waited for a shared limit for longer than the queue's `max_wait`.

    The wait for an order key or for one key of a limit does not count, because one customer's import would page.
    """
    for queue in snapshot.without_deliveries().queues:
        if queue.oldest_ready_at and _late_since(snapshot, queue, to_epoch_us(queue.oldest_ready_at)):
            continue  # The jobs that the limit has let through do not start either, which `past_max_wait` explains.
        for held in queue.held:
            limit = held.name if held.cause == "shared_limit" else None
            if limit and (late_at := _late_since(snapshot, queue, to_epoch_us(held.since), limit)):
                yield _behind_limit(snapshot, queue, held, late_at)
                break


def _behind_limit(snapshot: Snapshot, queue: QueueInfo, held: HeldJobs, late_at: int) -> Problem:
    name = held.name
    sharing = [
        other.name
        for other in snapshot.queues
        if any((one.cause, one.name) == (held.cause, name) for one in other.held)
    ]
    what = _describe(snapshot, queue, held.task, to_epoch_us(held.since), f" behind {held.held_by}", held.jobs)
    advice = f"raise the limit if that is safe, or give {held.task} a higher priority than the limit's other tasks"
    if held.paused:
        advice = "find out why the limit is paused"
    elif paused := next(
        (one.name for one in snapshot.queues if one.name in sharing and one.paused_at and one.ready), None
    ):
        advice = (
            f"ready jobs of the paused queue {paused} keep their places in the limit, so resume it or raise the limit"
        )
    causes = (
        Kind.NO_WORKER,
        Kind.QUEUE_PAUSED.key(queue.name),
        Kind.LIMIT_UNDECLARED.key(name),
        Kind.LIMIT_PAUSED.key(name),
        Kind.JOBS_BLOCKED.key(f"limits/{name}"),
        # A ready job keeps its place in the limit until it has run.
        *map(Kind.QUEUE_UNSERVED.key, sharing),
    )
    if other := next((other for other in sharing if other != queue.name), None):
        what += f"; jobs of queue {other} wait for that limit too"
    advice += f"; see: relet limits show {quote(name)}"
    return replace(_backlog(queue, what, advice, late_at, causes), harmed_jobs=held.jobs)


def _late_since(snapshot: Snapshot, queue: QueueInfo, waiting_at: int, limit: str = "") -> int | None:
    """Return since when a job that has waited since `waiting_at` is late, or None if it is not.

    A planned pause of the queue or of the job's `limit` excuses the wait. After a long pause, the job gets its
    `max_wait` once more, so that the end of the pause pages nobody.
    """
    max_wait_us = max_wait_us_of(queue)
    if max_wait_us is None or snapshot.now - waiting_at <= max_wait_us:
        return None
    if queue.paused_at and (queue.pause_reason or queue.paused_until):
        return None
    insights = snapshot.store.insights
    limit_resumes_at = insights.limit_resumes_at(limit, max_wait_us // 2) if limit else 0
    late_at = max(waiting_at, insights.queue_resumed_at(queue.name), limit_resumes_at) + max_wait_us
    return late_at if late_at < snapshot.now else None


def _describe(snapshot: Snapshot, queue: QueueInfo, task: str, waiting_at: int, holder: str, jobs: int) -> str:
    return (
        f"a job{f' of {task}' if task else ''} in queue {queue.name} has waited for "
        f"{format_us(snapshot.now - waiting_at)}{holder}, and its max_wait is {queue.max_wait} "
        f"({snapshot.jobs_wait(jobs)})"
    )


def _backlog(queue: QueueInfo, what: str, advice: str, late_at: int, causes: Sequence[str]) -> Problem:
    name = queue.name
    page = page_of("queues", name)
    return Problem(Kind.BACKLOG, name, "critical", what, advice, late_at, page, tuple(causes), queue=name)
