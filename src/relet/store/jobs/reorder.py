"""Change the priority or the due time of a job that is not running yet.

A job that is claimed first is left unchanged.
"""

from __future__ import annotations

from relet.errors import Contended
from relet.job.job import Flag, TimeLimits
from relet.job.state import State
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Tx, now_in
from relet.store.db.options import with_time_limits, without_time_limits
from relet.store.db.script import SqlScript, SqlStep, run_script
from relet.store.dependencies.consequences import Moved, consequences, release_jobs
from relet.store.limits.keyed_limits import pass_gates
from relet.store.limits.shares import free_shared, newly_shared

MAX_SEARCHES = 10
"""The number of times a job that keeps changing state is searched for before a method raises Contended."""

PENDING_STATES = (State.WAITING, State.SCHEDULED, State.READY)
"""The states of an unfinished job that is not running, in the order in which a job passes through them."""

CANCEL_STATEMENTS = {
    State.WAITING: ("cancel_unique", "cancel_waiting", "edge_close_all", "erase_control"),
    State.SCHEDULED: ("cancel_unique", "cancel_scheduled", "erase_control"),
    State.READY: ("cancel_unique", "cancel_ready", "erase_control"),
}
"""For each state, the statements that delete a job's remaining rows when it is cancelled in that state."""


class ReorderMethods(StoreMethods):
    """Store methods that reprioritize and snooze jobs."""

    @retry_transient
    def prioritize(self, job_id: bytes, priority: int) -> State | None:
        with self._db.write() as tx:
            state, flags = _lock_pending_job(tx, job_id)
            if state and state in PENDING_STATES and tx.run("reorder_job", job_id=job_id, priority=priority):
                run_script(tx, _change_rank(job_id, flags, state, -priority))
            return state

    @retry_transient
    def snooze(self, job_id: bytes, run_at: int | None, limits: TimeLimits | None = None) -> State | None:
        with self._db.write() as tx:
            state, flags = _lock_pending_job(tx, job_id)
            if state and state in PENDING_STATES:
                if run_at is not None and run_at <= now_in(tx):
                    run_at = None
                if limits is not None:
                    _restore_time_limits(tx, job_id, limits)
                elif run_at is not None:
                    _drop_earlier_deadlines(tx, job_id, run_at)
                run_script(
                    tx,
                    _make_due_now(job_id, flags, state)
                    if run_at is None
                    else postpone_until(job_id, flags, state, run_at),
                )
            return state


def _lock_pending_job(tx: Tx, job_id: bytes) -> tuple[State | None, int]:
    """Lock a job that is waiting, scheduled or ready, and return its state and flags.

    For any other job, return its state without locking it. The state is None if the job does not exist.
    """
    for _ in range(MAX_SEARCHES):
        for pending_state in PENDING_STATES:
            if locked := tx.all(f"lock_{pending_state}", job_id=job_id):
                return pending_state, locked[0][1]
        state = read_state(tx, job_id)
        if state not in PENDING_STATES:
            return state, 0
    raise kept_moving_error(job_id)


def read_state(tx: Tx, job_id: bytes) -> State | None:
    """Return the state of a job, or None if it does not exist."""
    rows = tx.all("job_state", job_id=job_id)
    return State(rows[0][0]) if rows else None


def kept_moving_error(job_id: bytes) -> Contended:
    """Build the error for a job that changed state each time it was searched for."""
    return Contended(f"Job {job_id.hex()} kept changing state. Nothing was changed. Try again.")


def _change_rank(job_id: bytes, flags: int, state: State, rank: int) -> SqlScript[None]:
    """Change a job's priority.

    A ready job goes behind the other jobs of its new priority. It keeps the capacity that it has reserved in its
    limits.
    """
    params = {"job_id": job_id, "rank": rank}
    if state is State.SCHEDULED:
        yield SqlStep("reorder_scheduled", [params])
    elif state is State.READY:
        yield SqlStep("recall_ready", [{"job_id": job_id, "run_at": None}])
        yield SqlStep("cancel_ready", [params])
        yield SqlStep("reorder_waiting", [params])
        yield from _make_ready_again(job_id, flags)
    else:
        yield SqlStep("reorder_waiting", [params])
        if (yield SqlStep("gate_waiter_leave", [params], fetch=True)):
            yield from _requeue_at_limit(job_id)


def _make_ready_again(job_id: bytes, flags: int) -> SqlScript[None]:
    """Move a job from `waiting` back to `ready` without checking its limits, which it had already passed."""
    if flags & Flag.FAIR or (yield from newly_shared([job_id])):
        yield from free_shared([job_id])
    else:
        yield SqlStep("free_ready", [{"job_id": job_id}])
        yield SqlStep("free_waiting", [{"job_id": job_id}])


def _requeue_at_limit(job_id: bytes) -> SqlScript[None]:
    """Make a job wait for its per-key limit again, after it was taken out of that limit's waiting list.

    Jobs that were behind it and can now pass the limit are admitted.
    """
    passed = yield from pass_gates([job_id], [job_id])
    yield from free_shared(passed.fair)


def _make_due_now(job_id: bytes, flags: int, state: State) -> SqlScript[None]:
    """Make a job due now, so that only its parents and its limits can still hold it back."""
    params = {"job_id": job_id, "run_at": None}
    if state is State.WAITING:
        yield SqlStep("reorder_due", [params])
    elif state is State.SCHEDULED:
        yield SqlStep("recall_scheduled", [params])
        yield SqlStep("cancel_scheduled", [params])
        yield from consequences((yield from release_jobs({job_id: flags})))


def postpone_until(job_id: bytes, flags: int, state: State, run_at: int, *, later: bool = False) -> SqlScript[None]:
    """Postpone a job until `run_at`.

    A job that is waiting for a per-key limit stops waiting for it, and a job that had passed limits frees its slots.
    With `later`, the jobs that can use those slots are admitted by a later transaction (see `consequences`).
    """
    params = {"job_id": job_id, "run_at": run_at}
    if state is State.SCHEDULED:
        yield SqlStep("postpone_scheduled", [params])
        return
    if state is State.READY:
        yield SqlStep("recall_ready", [params])
        yield SqlStep("cancel_ready", [params])
    else:
        yield SqlStep("reorder_due", [params])
        if not (yield SqlStep("gate_waiter_leave", [params], fetch=True)):
            return
    yield SqlStep("free_postponed", [params])
    yield SqlStep("free_waiting", [params])
    yield from consequences([Moved(job_id, flags, State.SCHEDULED)], later=later)


def _restore_time_limits(tx: Tx, job_id: bytes, limits: TimeLimits) -> None:
    text, _ = tx.all("reorder_bounds", job_id=job_id)[0]
    tx.run("retry_options", job_id=job_id, options=with_time_limits(text, limits))


def _drop_earlier_deadlines(tx: Tx, job_id: bytes, run_at: int) -> None:
    """Drop an expiry or deadline that would pass before `run_at`, because a user who postpones a job wants
    it to run.
    """
    text, created_at = tx.all("reorder_bounds", job_id=job_id)[0]
    tx.run("retry_options", job_id=job_id, options=without_time_limits(text, run_at - int(created_at)))
