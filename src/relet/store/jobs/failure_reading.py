"""Read why flows have failed, how many jobs wait for a retry, and what keeps a job from being retried or deleted."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from relet.errors import Refused
from relet.job.job import options_of
from relet.job.state import State
from relet.store.db.db_connection import DbConnection, Tx, run_script
from relet.store.dependencies.next_runs import blocking_holder
from relet.store.flows.reading import flows_among
from relet.store.flows.reset import resettable_steps
from relet.store.flows.retry import find_late_step, refuse_child_retry
from relet.store.flows.undo_conflicts import rival_of_retry
from relet.store.jobs.deletion import unneeded
from relet.store.port.failures import FatalStep, Obstacles, RetryCount
from relet.store.port.rows import JobRow


class FailureReading:
    """Read-only queries about failed jobs."""

    _db: DbConnection

    def fatal_steps(self, job_ids: Sequence[bytes]) -> dict[bytes, FatalStep]:
        """Return the step that made each of these dead flows fail. A flow that failed in its own code is left out."""
        with self._db.read() as tx:
            rows = tx.each("failure_fatal_step", [{"job_id": job_id} for job_id in job_ids])
        return {job_id: FatalStep(*step) for job_id, *step in rows}

    def count_retrying(self, cap: int, limit: int) -> RetryCount:
        """Count the jobs that wait for a retry, among the first `cap` scheduled jobs.

        At most `limit` jobs that have already run are examined, because that reads the steps of flows.
        """
        with self._db.read() as tx:
            examined, retrying = tx.all("failure_count_retrying", cap=cap, limit=limit)[0]
        return RetryCount(int(retrying), is_partial=examined >= limit)

    def obstacles(self, job: JobRow) -> Obstacles:
        """Return what would make the store refuse to retry or to delete this finished job, by the checks of those calls."""
        is_dead = job.state is State.DEAD
        with self._db.read() as tx:
            is_needed = not unneeded(tx, [job.id], is_dead=is_dead)
            if not is_dead:
                return Obstacles(is_needed=is_needed)
            flows = flows_among(tx, [job.id])
            return Obstacles(
                is_given_up=_is_refused(lambda: refuse_child_retry(tx, job.id, options_of(job.options))),
                is_undone=any(flow.released for flow in flows),
                late_step=find_late_step(tx, flows[0]) if flows else None,
                key_holder=_key_holder(tx, job),
                is_needed=is_needed,
            )

    def resettable_labels(self, flow_id: bytes) -> set[str]:
        """Return the labels of the steps from which a retry of this flow would lose no effects."""
        with self._db.read() as tx:
            return {row.label for flow in flows_among(tx, [flow_id]) for row in resettable_steps(tx, flow)}


def _key_holder(tx: Tx, job: JobRow) -> bytes | None:
    if (key := options_of(job.options).unique) is None:
        return None
    holder = run_script(tx, blocking_holder(job.id, job.task, key))
    return holder or run_script(tx, rival_of_retry(job.id, job.task, key))


def _is_refused(check: Callable[[], None]) -> bool:
    try:
        check()
    except Refused:
        return True
    return False
