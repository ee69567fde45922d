"""Find the interrupted jobs with `at_most_once` that a retry or a copy would repeat."""

from __future__ import annotations

from collections.abc import Iterable

from relet.formats.ids import id_text
from relet.job.at_most_once import RunHistory
from relet.job.job import options_of
from relet.job.steps import Defect
from relet.store.db.db_connection import Tx


def read_histories(tx: Tx, job_ids: Iterable[bytes]) -> dict[bytes, RunHistory]:
    """Return the history of each of these jobs that exists."""
    rows = tx.each("interruption_history", [{"job_id": job_id} for job_id in job_ids])
    return {
        job_id: RunHistory(options_of(options), claims, dead_reason, bool(has_succeeded), bool(was_stopped))
        for job_id, options, claims, dead_reason, has_succeeded, was_stopped in rows
    }


def find_interrupted(tx: Tx, job_ids: Iterable[bytes]) -> dict[bytes, bytes]:
    """Map each interrupted job to itself, and each flow or undo job to an interrupted child job at any depth."""
    found: dict[bytes, bytes] = {}
    # Each entry has one of the given jobs, a job at or below it, and the `defect` of the step that awaited the latter.
    level = {(job_id, job_id, 0) for job_id in job_ids}
    visited = set(level)
    while level:
        histories = read_histories(tx, {job_id for _, job_id, _ in level})
        roots: dict[bytes, list[bytes]] = {}
        for root, job_id, defect in sorted(level):
            # A flow's retry enqueues a deleted child again. Only its step still knows how that child ended.
            is_interrupted = (
                histories[job_id].is_interrupted if job_id in histories else defect == Defect.INTERRUPTED_CHILD
            )
            if is_interrupted:
                found.setdefault(root, job_id)
            else:
                roots.setdefault(job_id, []).append(root)
        steps = tx.each("interruption_children", [{"job_id": job_id} for job_id in roots])
        level = {(root, child, defect or 0) for flow, child, defect in steps for root in roots[flow]} - visited
        visited |= level
    return found


def repeat_warning(tx: Tx, job_id: bytes) -> str:
    """Return a sentence to follow the advice to run this job again, or "" if that would repeat no interrupted job."""
    interrupted = find_interrupted(tx, [job_id]).get(job_id)
    if interrupted is None:
        return ""
    return (
        f" That would do the work of job {id_text(interrupted)} again, which may run only once and was cut short, so "
        "check first how far it got."
    )
