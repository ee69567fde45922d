"""Find the problems that the status overview lists, each with a suggested fix."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from shlex import quote

from relet.job.duration import format_us
from relet.job.envelope import NEED
from relet.job.health import STALE_TURNS
from relet.job.ids import id_text
from relet.job.requirements import satisfied
from relet.records.breakers import BreakerStatus
from relet.records.formatting import plural, to_epoch_us
from relet.records.queues import CAP, QueueInfo
from relet.records.record import decode_string_list
from relet.records.remote import RemoteTasks
from relet.records.status import ProblemInfo, Status
from relet.records.workers import WorkerInfo
from relet.runtime.clock import SECOND
from relet.store.port.insights import Insights
from relet.store.port.rows import ScheduleCountsRow
from relet.store.port.store import Store

HEAD_JOBS = 200
MAX_QUEUES_CHECKED = 20
"""The maximum number of queues that are checked for jobs that no worker can run.

The queues with the longest wait are chosen, and only the first `HEAD_JOBS` jobs of each are checked.
"""


def open_breakers(store: Store, now: int) -> list[BreakerStatus]:
    """Return the circuit breakers that are open or half-open."""
    rows = store.insights.breakers()
    return [BreakerStatus.of(row, now) for row in rows if row.status.opened_at is not None]


def problems(
    store: Store, status: Status, schedules: ScheduleCountsRow, remote: RemoteTasks, cap: int
) -> Iterator[ProblemInfo]:
    """Yield the problems that will not resolve without an operator. The job counts in `status` were capped at `cap`."""
    if store.url.startswith("cluster:") and (facts := store.insights.health(cap=1))["obstacle"]:
        yield ProblemInfo(f"node {facts['node']} {facts['obstacle']}", "relet cluster health")
    yield from problems_of_queues(status.queues, status.workers, remote, cap)
    yield from problems_of_ready_jobs(store.insights, status.queues, status.workers)
    for worker in status.workers:
        yield from _worker_problems(worker, to_epoch_us(status.now))
    if dead := sum(queue.dead for queue in status.queues):
        yield ProblemInfo(f"{_at_least(dead, cap)}{plural(dead, 'dead letter')} to review", "relet dead ls")
    for breaker in status.breakers:
        if breaker.probe_at is None:
            message = f"breaker {breaker.name} was opened by {breaker.changed_by}, and stays open until it is closed"
            yield ProblemInfo(message, f"relet breakers close {quote(breaker.name)}")
    for kind, name, reason in schedules.broken:
        yield ProblemInfo(f"{kind} {name} is disabled: {reason}", f"relet {kind}s enable {quote(name)}")


def problems_of_queues(
    queues: Sequence[QueueInfo], workers: Sequence[WorkerInfo], remote: RemoteTasks, cap: int = CAP
) -> Iterator[ProblemInfo]:
    """Yield the queues whose ready jobs cannot start without an operator, because they are paused indefinitely or have
    no worker.
    """
    for queue in (queue for queue in queues if queue.ready):
        name = queue.name
        ready = queue.ready
        waiting = "1 job waits" if ready == 1 else f"{_at_least(ready, cap)}{ready:,} jobs wait"
        if queue.state == "paused" and queue.paused_until is None:
            message = f"queue {name} is paused by {queue.paused_by} ({waiting})"
            yield ProblemInfo(message, f"relet queues resume {quote(name)}")
        elif not any(worker.serves(name) for worker in workers):
            yield ProblemInfo(f"no worker is running for queue {name} ({waiting})", remote.remedy(name))


def problems_of_ready_jobs(
    insights: Insights, queues: Sequence[QueueInfo], workers: Sequence[WorkerInfo]
) -> Iterator[ProblemInfo]:
    """Yield the ready jobs that no worker of their queue can run, for lack of their task, a capability or a key."""
    waiting = sorted((queue.oldest_ready_at, queue.name, queue.ready) for queue in queues if queue.oldest_ready_at)
    for _, queue, ready in waiting[:MAX_QUEUES_CHECKED]:
        serving = [worker for worker in workers if worker.serves(queue)]
        groups: dict[tuple[str, str | None], list[bytes]] = {}
        for job_id, task, needs in insights.queue_head(queue, HEAD_JOBS) if serving else ():
            groups.setdefault((task, needs), []).append(job_id)
        for (task, needs), jobs in groups.items():
            if lack := _what_workers_lack(
                [worker for worker in serving if task in worker.tasks], decode_string_list(needs)
            ):
                count = f"{'at least ' if ready > HEAD_JOBS else ''}{plural(len(jobs), 'job')}"
                message = f"{count} of {task} cannot start: no worker of queue {queue} {lack}"
                yield ProblemInfo(message, f"relet why {id_text(jobs[0])}")


def _what_workers_lack(with_task: Sequence[WorkerInfo], needs: Sequence[str]) -> str:
    """Complete the sentence "no worker …" for a job with these requirements. Return "" if a worker can run it."""
    if not with_task:
        return "has this task"
    if any(satisfied(needs, {*worker.offers}) for worker in with_task):
        return ""
    missing = [need for need in needs if not any(need in worker.offers for worker in with_task)]
    if key := next((need.removeprefix(NEED) for need in missing if need.startswith(NEED)), None):
        return f"has the encryption key {key} in RELET_KEYS"
    return f"offers {', '.join(missing or needs)}"


def _at_least(count: int, cap: int) -> str:
    return "at least " if count >= cap else ""


def _worker_problems(worker: WorkerInfo, now: int) -> Iterator[ProblemInfo]:
    name = worker.name
    if worker.state == "lapsed":
        held = f", which held {plural(worker.held, 'job')}" if worker.held else ""
        yield ProblemInfo(what=f"the lease of worker {name} has lapsed{held}", next="relet recover")
    silent = now - to_epoch_us(worker.turned_at) if worker.turned_at else 0
    if worker.state == "live" and silent > STALE_TURNS * worker.lease_seconds * SECOND:
        yield ProblemInfo(
            what=f"worker {name} is alive but has not polled for jobs for {format_us(silent)}",
            next=f"relet workers stop {name}",
        )
