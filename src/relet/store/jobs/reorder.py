"""Change the priority or the due time of jobs that are not running yet.

If a worker claims a job before the change reaches it, the job is left unchanged.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from relet.errors import Contended
from relet.job.job import Flag, TimeLimits, sort_id_of
from relet.job.state import State
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Params, SqlScript, SqlStep, Tx, now_in, run_script
from relet.store.db.options import with_time_limits, without_time_limits
from relet.store.dependencies.consequences import Moved, consequences, release_jobs
from relet.store.dependencies.key_locks import lock_keys
from relet.store.dependencies.stored_keys import base_key
from relet.store.limits.keyed_limits import pass_gates
from relet.store.limits.shares import free_shared, newly_shared

MAX_SEARCHES = 10
"""How many times to search for a job that keeps changing its state, before raising Contended."""

PENDING_STATES = (State.WAITING, State.SCHEDULED, State.READY)
"""The states of an unfinished job that is not running, in the order in which a job passes through them."""

CANCEL_STATEMENTS = {
    State.WAITING: ("cancel_unique", "cancel_waiting", "edge_close_all", "erase_control"),
    State.SCHEDULED: ("cancel_unique", "cancel_scheduled", "erase_control"),
    State.READY: ("cancel_unique", "cancel_ready", "erase_control"),
}
"""For each state, the statements that delete a job's remaining rows when it is cancelled in that state."""


class PendingJob(NamedTuple):
    """A waiting, scheduled or ready job that the current transaction has locked."""

    job_id: bytes
    flags: int
    state: State


class ReorderMethods(StoreMethods):
    """Store methods that change the priority or the due time of jobs.

    To avoid deadlocks, each method locks all its jobs first. Only then does it update their concurrency limits, their
    rate limits, and the order in which tenants take turns.
    """

    def prioritize(self, job_id: bytes, priority: int) -> State | None:
        """Change the priority of a waiting, scheduled or ready job, including a pending retry.

        A ready job goes behind the other jobs of its new priority. A running or finished job is left unchanged. Returns
        the state that the job was in, or None if it does not exist.
        """
        return self.prioritize_many({job_id: priority})[job_id]

    @retry_transient
    def prioritize_many(self, priorities: Mapping[bytes, int]) -> dict[bytes, State | None]:
        """Change the priorities of many jobs in one transaction. Ready jobs are requeued oldest first."""
        with self._db.write() as tx:
            self._lock_keys_first(tx, priorities)
            jobs, states = lock_pending_jobs(tx, priorities)
            rows = [{"job_id": job.job_id, "priority": priorities[job.job_id]} for job in jobs]
            sort_ids = {job_id: sort_id_of(job_id, options) for job_id, options in tx.each("reorder_job", rows)}
            changed = sorted((job for job in jobs if job.job_id in sort_ids), key=lambda job: sort_ids[job.job_id])
            run_script(tx, _change_ranks(changed, priorities))
            return states

    def snooze(self, job_id: bytes, run_at: int | None) -> State | None:
        """Reschedule a job for the time `run_at`. None or a past time lets the job run as soon as it can.

        If the job's expiry time or deadline comes before `run_at`, that time limit is removed. Returns the job's
        previous state, or None if the job does not exist.
        """
        return self.snooze_many({job_id: run_at})[job_id]

    @retry_transient
    def snooze_many(
        self, due: Mapping[bytes, int | None], limits: Mapping[bytes, TimeLimits] | None = None
    ) -> dict[bytes, State | None]:
        """Reschedule many jobs in one transaction, as `snooze` does for one job.

        If a job is postponed past its expiry or deadline, that expiry or deadline is removed. To restore it when you
        reverse the postponement, pass the old values as `limits`.
        """
        with self._db.write() as tx:
            self._lock_keys_first(tx, due)
            jobs, states = lock_pending_jobs(tx, due)
            now = now_in(tx)
            future = {job_id: run_at for job_id, run_at in due.items() if run_at is not None and run_at > now}
            _adjust_time_limits(tx, jobs, future, limits or {})
            moves = run_script(tx, postpone([job for job in jobs if job.job_id in future], future))
            moves += run_script(tx, _make_due_now([job for job in jobs if job.job_id not in future]))
            run_script(tx, consequences(moves))
            return states

    def _lock_keys_first(self, tx: Tx, job_ids: Iterable[bytes]) -> None:
        """Lock the unique keys of these pending jobs if the transaction is an application's, which may enqueue them next.

        An enqueue locks the key and then the job, so the opposite order could deadlock.
        """
        if self._db.in_long_transaction and not self._in_bulk_transaction:
            keys = {row[0]: (row[1], base_key(row[2])) for row in tx.each("unique_key_of", job_params(job_ids))}
            states = tx.each("job_state", job_params(keys))
            run_script(tx, lock_keys({keys[job_id] for state, job_id in states if state in PENDING_STATES}))


def job_params(job_ids: Iterable[bytes]) -> list[Params]:
    """Return one row of statement parameters for each job."""
    return [{"job_id": job_id} for job_id in job_ids]


def lock_pending_jobs(tx: Tx, job_ids: Iterable[bytes]) -> tuple[list[PendingJob], dict[bytes, State | None]]:
    """Lock the jobs that are waiting, scheduled or ready. Return them, sorted by id, and the state of every given job.

    The state is None if the job does not exist.
    """
    jobs: list[PendingJob] = []
    states: dict[bytes, State | None] = {}
    remaining: list[bytes] = sorted(set(job_ids))
    for _ in range(MAX_SEARCHES):
        for state in PENDING_STATES:
            for job_id, flags in tx.each(f"lock_{state}", job_params(remaining)):
                jobs.append(PendingJob(job_id, flags, state))
                states[job_id] = state
            remaining = [job_id for job_id in remaining if job_id not in states]
        found = {job_id: State(state) for state, job_id in tx.each("job_state", job_params(remaining))}
        states |= {job_id: found.get(job_id) for job_id in remaining if found.get(job_id) not in PENDING_STATES}
        remaining = [job_id for job_id in remaining if job_id not in states]
        if not remaining:
            return sorted(jobs), states
    raise kept_moving_error(remaining[0])


def read_state(tx: Tx, job_id: bytes) -> State | None:
    """Return the state of a job, or None if it does not exist."""
    rows = tx.all("job_state", job_id=job_id)
    return State(rows[0][0]) if rows else None


def kept_moving_error(job_id: bytes) -> Contended:
    """Build the error for a job that could not be locked, because its state kept changing."""
    return Contended(f"Job {job_id.hex()} kept changing state. Nothing was changed. Try again.")


def _by_state(jobs: Sequence[PendingJob], rows: Sequence[Params]) -> list[list[Params]]:
    """Split the jobs' SQL parameters (`rows`) into three lists: for waiting, scheduled and ready jobs."""
    return [[row for job, row in zip(jobs, rows, strict=True) if job.state is state] for state in PENDING_STATES]


def _change_ranks(jobs: Sequence[PendingJob], priorities: Mapping[bytes, int]) -> SqlScript[None]:
    """Change the priorities of jobs.

    A ready job becomes the last in line among the jobs with its new priority. It does not have to pass its concurrency
    and rate limits again. A job that is still waiting for a limit gets a new place on that limit's waiting list.
    """
    rows = [{"job_id": job.job_id, "rank": -priorities[job.job_id], "run_at": None} for job in jobs]
    waiting, scheduled, ready = _by_state(jobs, rows)
    yield SqlStep("reorder_scheduled", scheduled)
    yield SqlStep("recall_ready", ready)
    yield SqlStep("cancel_ready", ready)
    yield SqlStep("reorder_waiting", waiting + ready)
    shared = yield from _make_ready_again([job for job in jobs if job.state is State.READY])
    at_limit = sorted(job_id for (job_id,) in (yield SqlStep("gate_waiter_leave", waiting, fetch=True)))
    passed = yield from pass_gates(at_limit, at_limit)
    yield from free_shared([*shared, *passed.fair])


def _make_ready_again(jobs: Sequence[PendingJob]) -> SqlScript[set[bytes]]:
    """Move jobs back from the table `waiting` to `ready`, after their priority has been changed.

    These jobs were ready before, so their concurrency and rate limits are not checked again.

    In a queue that tenants share fairly, a job needs a new position first. Such jobs stay in `waiting`, and their ids
    are returned for the caller to handle.
    """
    shared = {job.job_id for job in jobs if job.flags & Flag.FAIR}
    shared |= yield from newly_shared(job.job_id for job in jobs if job.job_id not in shared)
    rows = job_params(job.job_id for job in jobs if job.job_id not in shared)
    yield SqlStep("free_ready", rows)
    yield SqlStep("free_waiting", rows)
    return shared


def _make_due_now(jobs: Sequence[PendingJob]) -> SqlScript[list[Moved]]:
    """Remove the delay of these jobs, and return their state changes, which the caller must pass to `consequences`.

    The jobs may still have to wait for other jobs, or for a concurrency or rate limit.
    """
    waiting, scheduled, _ = _by_state(jobs, [{"job_id": job.job_id, "run_at": None} for job in jobs])
    yield SqlStep("reorder_due", waiting)
    yield SqlStep("recall_scheduled", scheduled)
    yield SqlStep("cancel_scheduled", scheduled)
    return (yield from release_jobs({job.job_id: job.flags for job in jobs if job.state is State.SCHEDULED}))


def postpone(jobs: Sequence[PendingJob], due: Mapping[bytes, int]) -> SqlScript[list[Moved]]:
    """Postpone each job until its time in `due`, and return the jobs' state changes.

    A job that was waiting for a concurrency or rate limit leaves that limit's waiting list. A job that already counts
    against a limit still does so afterwards. To free that capacity, the caller must pass the result to
    `consequences()`.
    """
    waiting, scheduled, ready = _by_state(jobs, [{"job_id": job.job_id, "run_at": due[job.job_id]} for job in jobs])
    yield SqlStep("postpone_scheduled", scheduled)
    yield SqlStep("recall_ready", ready)
    yield SqlStep("cancel_ready", ready)
    yield SqlStep("reorder_due", waiting)
    at_limit = {job_id for (job_id,) in (yield SqlStep("gate_waiter_leave", waiting, fetch=True))}
    leaving = [job for job in jobs if job.state is State.READY or job.job_id in at_limit]
    for name in ("free_postponed", "free_waiting"):
        yield SqlStep(name, job_params(job.job_id for job in leaving))
    return [Moved(job.job_id, job.flags, State.SCHEDULED) for job in leaving]


def postpone_until(job_id: bytes, flags: int, state: State, run_at: int, *, later: bool = False) -> SqlScript[None]:
    """Postpone one job until `run_at`, and free the capacity that it uses in concurrency and rate limits.

    Jobs that wait for that capacity may then become ready. With `later=True`, a later transaction makes them ready.
    """
    moves = yield from postpone([PendingJob(job_id, flags, state)], {job_id: run_at})
    yield from consequences(moves, later=later)


def _adjust_time_limits(
    tx: Tx, jobs: Sequence[PendingJob], due: Mapping[bytes, int], limits: Mapping[bytes, TimeLimits]
) -> None:
    """Keep postponed jobs from expiring before their new start times.

    A user who postpones a job still wants it to run, so any earlier expiry or deadline is removed. `due` maps job ids
    to the new start times.

    When a user undoes the postponement, `limits` maps job ids to the original expiry and deadline, which are restored.
    """
    affected = job_params(job.job_id for job in jobs if job.job_id in due or job.job_id in limits)
    rows: list[Params] = []
    for job_id, text, created_at in tx.each("reorder_bounds", affected):
        if job_id in limits:
            options = with_time_limits(text, limits[job_id])
        else:
            options = without_time_limits(text, due[job_id] - int(created_at))
        rows.append({"job_id": job_id, "options": options})
    tx.many("retry_options", rows)
