"""Purge a queue through the store alone, for tests that have no app."""

from relet.job.state import State
from relet.job.steps import UNDO_SUFFIX
from relet.store.port.rows import JobFilter

PENDING = (State.WAITING, State.SCHEDULED, State.READY)


def purge_queue(store, queue: str, by: str, limit: int) -> int:
    """Cancel up to `limit` pending jobs of a queue in one transaction, oldest first, and return their number."""
    rows = [
        row for state in PENDING for row in store.insights.jobs(JobFilter(state=state, queue=queue, limit=500))[::-1]
    ]
    job_ids = [row.id for row in rows if not row.task.endswith(UNDO_SUFFIX)][:limit]
    return sum(state in PENDING for state in store.cancel_unlocked(job_ids, f"queue {queue} purged by {by}").values())
