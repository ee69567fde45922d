"""Detect stalled enqueues from plain SQL.

An application can enqueue by inserting a row into the inbox table, and a worker then turns that row into a job. This
module reports rows that no worker has picked up.
"""

from __future__ import annotations

from relet.formats.suggest import nearest
from relet.formats.textsafe import shown
from relet.operations.problems.kinds import Kind, Problem, Problems
from relet.operations.problems.snapshot import Snapshot
from relet.runtime.clock import MINUTE
from relet.store.port.inbox import InboxGroup

MAX_WAIT_US = MINUTE


def stalled_inbox(snapshot: Snapshot) -> Problems:
    """Report rows that were inserted by SQL to enqueue a job, but have not become jobs after a minute.

    The rows are grouped by task, and each report includes the likely reason.
    """
    for group in snapshot.store.insights.inbox(snapshot.cap):
        if snapshot.now - group.oldest_at > MAX_WAIT_US:
            cause, advice = _explain_wait(group, snapshot)
            task = shown(group.task)
            what = f"{snapshot.count(group.rows, 'row')} of task {task} stuck in the inbox: {cause}"
            causes = (Kind.NO_WORKER, Kind.QUEUE_CLOSED.key(group.closed_queue))
            quiet = snapshot.is_recent(group.oldest_at)
            yield Problem(
                Kind.INBOX_STALLED, task, "warning", what, advice, group.oldest_at, "/workers", causes, quiet=quiet
            )


def _explain_wait(group: InboxGroup, snapshot: Snapshot) -> tuple[str, str]:
    """Return why rows that were enqueued by SQL INSERT have not become jobs, and what to do about it."""
    if any(queue.name == group.closed_queue and queue.closed_at for queue in snapshot.queues):
        return f"queue {group.closed_queue} is drained or full", "see who closed it and why: relet queues ls"
    known = {task for worker in snapshot.workers if worker.live for task in worker.tasks}
    if group.task in known:
        return (
            "the workers are behind, cannot write the jobs, or run a version of Relet without the inbox",
            "look for maintenance errors in the workers' logs, and upgrade old workers",
        )
    closest = next((task for task in sorted(known) if task.endswith(f".{group.task}")), None)
    if closest := closest or nearest(group.task, known):
        return "no live worker knows this task", f"if you meant {closest}, correct the column task of these rows"
    return "no live worker knows this task", "start a worker that declares it, or delete these rows"
