"""Delete jobs that have ended, unless another job still needs them.

What "needs" means is defined once, by the SQL fragment `needed_by` in `sql/deletion.sql`. The automatic cleanup of old
jobs and batches uses that fragment directly. All other deletions must call `refuse_if_needed` or `unneeded`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from relet.errors import Refused
from relet.formats.ids import id_text
from relet.store.db.db_connection import Tx
from relet.store.flows.reading import flows_among
from relet.store.flows.undo import refuse_delete
from relet.store.jobs.erasure import erase_traces

_ERASE_STATEMENTS = (
    "erase_finished",
    "erase_dead",
    "erase_attempts",
    "erase_logs",
    "erase_usage",
    "erase_control",
    "erase_edges",
    "erase_steps",
    "erase_flow",
    "erase_idempotency_keys",
    "erase_job",
)


def refuse_if_needed(tx: Tx, job_id: bytes, *, is_dead: bool) -> None:
    """Check that a job may be deleted. Raises Refused if an unfinished job still needs it.

    A dead job can be deleted even if other jobs are waiting for its retry. Those jobs then stop waiting, and treat it
    as failed for good.
    """
    for flow in flows_among(tx, [job_id]):
        refuse_delete(tx, flow)
    for _, other in tx.all("deletion_blocker", job_id=job_id, dead=int(is_dead)):
        raise Refused(
            f"Job {id_text(job_id)} is still needed by job {id_text(other)}, which has not finished and may read its "
            "outcome. It was not deleted. Delete it after that job has succeeded, or was cancelled or deleted."
        )


def unneeded(tx: Tx, job_ids: Sequence[bytes], *, is_dead: bool) -> list[bytes]:
    """Return the jobs that can be deleted because no unfinished job needs them. See `refuse_if_needed`."""
    rows = [{"job_id": job_id, "dead": int(is_dead)} for job_id in job_ids]
    needed = {job_id for job_id, _ in tx.each("deletion_blocker", rows)}
    for flow in flows_among(tx, job_ids):
        try:
            refuse_delete(tx, flow)
        except Refused:
            needed.add(flow.job_id)
    return [job_id for job_id in job_ids if job_id not in needed]


def abandon_batches(tx: Tx, dead: Iterable[bytes]) -> list[bytes]:
    """Record that the batches of these failed jobs can never succeed, because the jobs are being deleted.

    As long as a failed job exists, a retry could still make its batch succeed. Returns the ids of the affected batches
    that have no unfinished jobs.
    """
    batch_ids = {batch for (batch,) in tx.each("batch_of_job", [{"job_id": job_id} for job_id in dead])}
    batches = tx.each("batch_abandon", [{"batch_id": batch} for batch in sorted(batch_ids)])
    return [batch for batch, open_jobs in batches if open_jobs <= 0]


def erase(tx: Tx, job_ids: Sequence[bytes], *, for_good: bool = False) -> None:
    """Delete all rows of these jobs. The caller must check that they have ended and that no other job needs them.

    `for_good` also erases what other tables hold about them. See `erasure.py`.
    """
    if for_good and job_ids:
        erase_traces(tx, job_ids)
    rows = [{"job_id": job_id} for job_id in job_ids]
    tx.many("undo_abandoned", [{"job_id": job_id} for (job_id,) in tx.each("undo_job_exists", rows)])
    for name in _ERASE_STATEMENTS:
        tx.many(name, rows)
