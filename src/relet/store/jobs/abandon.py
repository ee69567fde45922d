"""Clean up after a flow cancels one of its concurrent branches: remove its waits, sleeps and unstarted child jobs."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import asdict, replace

from relet.formats.ids import id_text
from relet.job.job import options_of
from relet.job.steps import StepRow, StepState
from relet.store.db.db_connection import Tx
from relet.store.flows.reading import step_of
from relet.store.jobs.control import find_and_cancel
from relet.store.jobs.reorder import PENDING_STATES


def abandon_records(tx: Tx, rows: Sequence[StepRow]) -> list[StepRow]:
    """Delete the unfinished steps of a flow's cancelled branch, and cancel the child jobs that those steps enqueued.

    If a child job has already started, both the job and its step are kept.

    The steps are deleted because the flow may reach them again when it resumes. It then enqueues a new child job,
    instead of finding the cancelled one and failing with JobCancelled.

    Returns the updated `rows`. A deleted step appears in them as unfinished, with no child job.
    """
    stored = {found[2:4]: step_of(found) for found in tx.each("step_one", [asdict(row) for row in rows])}
    open_rows = [row for _, row in sorted(stored.items()) if row.state is StepState.OPEN]
    children = {row.child_id: row for row in open_rows if row.child_id is not None}
    # To avoid deadlocks, lock child jobs before the flow steps that wait for them (see `flows/delivery.py`).
    unstarted = _lock_unstarted(tx, sorted(children))
    deleted = [row for row in open_rows if row.child_id is None] + [children[job_id] for job_id in unstarted]
    if deleted:
        tx.many("step_abandon", [asdict(row) for row in deleted])
    if unstarted:
        reason = f"flow {id_text(rows[0].job_id)} cancelled the branch that waited for this job"
        request = {"reason": reason, "by": "its flow", "grace_us": 0}
        tx.many("cancel_request", [{"job_id": job_id, **request} for job_id in unstarted])
        find_and_cancel(tx, unstarted)
    stored |= {(row.name, row.key): replace(row, child_id=None, due_at=None) for row in deleted}
    return [stored.get((row.name, row.key), row) for row in rows]


def _lock_unstarted(tx: Tx, job_ids: Sequence[bytes]) -> list[bytes]:
    """Return the ids of the given jobs that are pending and have never started.

    All pending jobs in `job_ids` are locked, including any that have run before.
    """
    params = [{"job_id": job_id} for job_id in job_ids]
    pending = {job_id for state in PENDING_STATES for job_id, _ in tx.each(f"lock_{state}", params)}
    claims = tx.each("step_child_claims", [{"job_id": job_id} for job_id in sorted(pending)])
    return sorted(job_id for job_id, epoch, options in claims if not options_of(options).starts(epoch))
