"""Find rows that have waited in the inbox for long without becoming jobs."""

from __future__ import annotations

from relet.job.duration import format_us
from relet.job.suggest import nearest
from relet.job.textsafe import shown
from relet.operations.doctor.findings import DoctorInput, Findings, warning
from relet.records.formatting import plural
from relet.runtime.clock import MINUTE, SECOND
from relet.store.port.inbox import InboxGroup

MAX_WAIT_US = MINUTE
MAX_LISTED = 5


def check_inbox(context: DoctorInput) -> Findings:
    """Report the tasks whose rows have waited in the inbox for over a minute, and the probable cause."""
    groups = context.insights.inbox(context.cap)
    at_least = "at least " if sum(group.rows for group in groups) >= context.cap else ""
    for group in [group for group in groups if context.now - group.oldest_at > MAX_WAIT_US][:MAX_LISTED]:
        cause, advice = _explain_wait(group, context)
        waited = format_us((context.now - group.oldest_at) // SECOND * SECOND)
        rows = f"{at_least}{plural(group.rows, 'row')} of task {shown(group.task)}"
        yield warning("inbox", f"{rows} in the inbox, the oldest for {waited}: {cause}", advice)


def _explain_wait(group: InboxGroup, context: DoctorInput) -> tuple[str, str]:
    """Return why the rows are not enqueued, and what to do about it."""
    if any(queue.name == group.closed_queue and queue.closed_at for queue in context.queues):
        return f"queue {group.closed_queue} is drained or full", f"relet queues resume {group.closed_queue}"
    known = {task for worker in context.workers if worker.live for task in worker.tasks}
    if group.task in known:
        return (
            "the workers are behind, cannot write the jobs, or run a version of Relet without the inbox",
            "look for maintenance errors in the workers' logs, and upgrade old workers",
        )
    closest = next((task for task in sorted(known) if task.endswith(f".{group.task}")), None)
    if closest := closest or nearest(group.task, known):
        return "no live worker knows this task", f"if you meant {closest}, correct the column task of these rows"
    return "no live worker knows this task", "start a worker that declares it, or delete these rows"
