"""Operator actions: cancel and delete jobs, close queues, and stop workers.

Changing a job's priority or due time is in `reorder.py`. Pausing and resuming is in `limits/pauses.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from relet.formats.textsafe import storable
from relet.job.job import Flag
from relet.job.state import State
from relet.rules.monitoring.run_stats import RunResult
from relet.store.db.contention import retry_transient
from relet.store.db.db_connection import Tx, run_script
from relet.store.db.ledger import is_rehearsal
from relet.store.dependencies.consequences import Moved, consequences, record_uncounted
from relet.store.dependencies.flow_trees import BY_FLOW, request_cancel, request_cancel_below
from relet.store.flows.reading import read_family
from relet.store.flows.undo import erase_undos, prevent_undos
from relet.store.jobs.dead import DeadLetterMethods
from relet.store.jobs.deletion import erase, refuse_if_needed, unneeded
from relet.store.jobs.muting import MutingMethods
from relet.store.jobs.reorder import (
    CANCEL_STATEMENTS,
    MAX_SEARCHES,
    PENDING_STATES,
    ReorderMethods,
    job_params,
    kept_moving_error,
    read_state,
)
from relet.store.port.isolation import Selection


class ControlMethods(DeadLetterMethods, MutingMethods, ReorderMethods):
    """Store methods through which operators control jobs, queues and workers."""

    def cancel(self, job_id: bytes, reason: str, by: str, grace_us: int) -> State | None:
        """Cancel a job that is not running, or request that its worker cancel it. The same goes for a flow's tree.

        Returns the state that the job was in, or None if it does not exist.
        """
        return self.cancel_many([job_id], reason, by, grace_us)[job_id]

    @retry_transient
    def cancel_many(self, job_ids: Sequence[bytes], reason: str, by: str, grace_us: int) -> dict[bytes, State | None]:
        """Cancel several jobs in one transaction, like `cancel`. Returns the previous state of each job."""
        with self._db.write() as tx:
            self._lock_keys_first(tx, job_ids)
            run_script(tx, request_cancel(dict.fromkeys(job_ids, storable(reason)), storable(by), grace_us))
            return find_and_cancel(tx, job_ids, storable(by), grace_us)

    @retry_transient
    def cancel_keeping_steps(
        self, job_ids: Sequence[bytes], reason: str, by: str, grace_us: int
    ) -> dict[bytes, State | None]:
        """Cancel these jobs with their `Family` in one transaction, and undo none of its flows.

        Returns the previous state of each given job, and of each other job that is cancelled. An undo that is already
        due still runs.
        """
        request = {"reason": storable(reason), "by": storable(by), "grace_us": grace_us}
        requested = set(job_ids)
        locked = set[bytes]()
        with self._db.write() as tx:
            # A flow can add a child job or an undo job until it is locked, so read the family again after locking it.
            for _ in range(MAX_SEARCHES):
                jobs, flows, _ = read_family(tx, requested)
                if not (unlocked := sorted(jobs.keys() - locked)):
                    break
                requested.update(unlocked)
                self._lock_keys_first(tx, unlocked)
                tx.many("cancel_request", [{"job_id": job_id, **request} for job_id in unlocked])
                for state in (State.RUNNING, *PENDING_STATES):
                    locked.update(job_id for job_id, _ in tx.each(f"lock_{state}", job_params(unlocked)))
            else:
                raise kept_moving_error(min(requested))
            erase_undos(tx, {flow.undo_id for flow in flows if flow.undo_id and flow.job_id in jobs} - requested)
            prevent_undos(tx, [job_id for job_id, state in jobs.items() if state is State.RUNNING])
            states = find_and_cancel(tx, requested)
            return {job_id: states[job_id] for job_id in (*job_ids, *sorted(jobs))}

    @retry_transient
    def cancel_unlocked(self, job_ids: Sequence[bytes], reason: str) -> dict[bytes, State | None]:
        """Cancel these jobs without waiting for any, and return the previous state of each.

        A running job is not asked to stop. A job that another transaction has locked is left out of the result.
        """
        states: dict[bytes, State | None] = {}
        moves: list[Moved] = []
        with self._db.write() as tx:
            for state in PENDING_STATES:
                locked = tx.each(f"purge_lock_{state}", job_params(sorted(set(job_ids) - states.keys())))
                for name in ("purge_finished", *CANCEL_STATEMENTS[state]) if locked else ():
                    tx.many(name, [{"job_id": job_id, "reason": storable(reason)} for job_id, _ in locked])
                moves += [Moved(job_id, flags, State.CANCELLED) for job_id, flags in locked]
                states |= {job_id: state for job_id, _ in locked}
            moves += _cancel_below(tx, moves, BY_FLOW, None)
            remaining = sorted(set(job_ids) - states.keys())
            found = {job_id: State(state) for state, job_id in tx.each("job_state", job_params(remaining))}
            _record_cancelled(tx, moves)
        return states | {job_id: found.get(job_id) for job_id in remaining if found.get(job_id) not in PENDING_STATES}

    def honour_cancels(self, limit: int) -> int:
        """Cancel the pending jobs that have a cancel request, except those that are locked. Return their number."""
        return min(limit, sum(self._write_batch("cancel requests", _honour_cancels, limit)))

    @retry_transient
    def delete_job(self, job_id: bytes, *, for_good: bool = False) -> State | None:
        """Delete a succeeded or cancelled job with its history. A job in any other state is left unchanged.

        `for_good` also erases what other tables hold about it. See `erase_traces`.

        Returns the state that the job was in, or None if it does not exist.
        """
        with self._db.write() as tx:
            ended = tx.all("lock_finished", job_id=job_id)
            if not ended:
                return read_state(tx, job_id)
            refuse_if_needed(tx, job_id, is_dead=False)
            erase(tx, [job_id], for_good=for_good)
            return State(ended[0][1])

    @retry_transient
    def delete_many_finished(self, job_ids: Sequence[bytes], *, for_good: bool = False) -> dict[bytes, State]:
        """Delete many finished jobs, and return their former states. Skips the jobs that `delete_job` would not delete."""
        with self._db.write() as tx:
            locked = tx.each("lock_finished", job_params(sorted(set(job_ids))))
            states = {job_id: State(outcome) for job_id, outcome in locked}
            deleted = unneeded(tx, list(states), is_dead=False)
            erase(tx, deleted, for_good=for_good)
            return {job_id: states[job_id] for job_id in deleted}

    def close_queue(self, queue: str, by: str, reason: str) -> None:
        """Close a queue so that it drains: new jobs are refused, and existing jobs still run."""
        self._write_one("queue_close", queue=queue, by=storable(by), reason=storable(reason))

    def close_open_queue(self, queue: str, by: str, reason: str) -> bool:
        """Close a queue like `close_queue`, but return False and change nothing if it is already closed."""
        return self._write_one("queue_close_open", queue=queue, by=storable(by), reason=storable(reason)) > 0

    def request_worker_exit(self, session_id: bytes, action: str) -> bool:
        """Request that a live worker "drain" or "stop". Returns False if there is no such live session."""
        return self._write_one("session_request", session_id=session_id, verb=action) > 0


def _honour_cancels(tx: Tx, selection: Selection) -> int:
    rows = selection.take(tx.all("cancel_overdue", limit=selection.read_limit), "job")
    requested = [job_id for (job_id,) in rows]
    if not requested:
        return 0
    # A purge or a parent's end locks a job before its request, so waiting could deadlock. The next call finds such a job.
    moves = [moved for state in PENDING_STATES for moved in _cancel_in_state(tx, state, requested, "purge_lock")]
    _clear_finished(tx, sorted(set(requested) - {moved.job_id for moved in moves}))
    _record_cancelled(tx, moves + _cancel_below(tx, moves, BY_FLOW, None))
    return len(moves)


def find_and_cancel(
    tx: Tx, job_ids: Iterable[bytes], by: str = BY_FLOW, grace_us: int | None = None
) -> dict[bytes, State | None]:
    """Find these jobs and cancel them, and the trees of the flows among them. Return the state in which each was found.

    The caller must already have written the cancel requests to the table `control`. `by` and `grace_us` are for the
    requests of the jobs below.

    Each state has its own table, and a job may change state during the search. The tables are therefore locked and read
    one by one, in the order in which jobs move: running, waiting, scheduled, ready. A job that moves on is then found
    in a later table.

    One case remains: a worker claims a ready job after `running` was read. That worker cannot see the uncommitted
    cancel request, so the search repeats until every job is found.

    Dependent jobs and batches are updated last, because all cancelled jobs must be locked before that.
    """
    found_in: dict[bytes, State | None] = {}
    moves: list[Moved] = []
    running: list[Moved] = []
    remaining: list[bytes] = sorted(set(job_ids))
    for _ in range(MAX_SEARCHES):
        for job_id, flags in tx.each("lock_running", job_params(remaining)):
            found_in[job_id] = State.RUNNING
            running.append(Moved(job_id, flags, State.CANCELLED))
        for state in PENDING_STATES:
            remaining = [job_id for job_id in remaining if job_id not in found_in]
            cancelled = _cancel_in_state(tx, state, remaining) if remaining else []
            moves += cancelled
            found_in |= {moved.job_id: state for moved in cancelled}
        remaining = [job_id for job_id in remaining if job_id not in found_in]
        found_in |= _clear_finished(tx, remaining) if remaining else {}
        remaining = [job_id for job_id in remaining if job_id not in found_in]
        if not remaining:
            break
    else:
        raise kept_moving_error(remaining[0])
    moves += _cancel_below(tx, [*running, *moves], by, grace_us)
    # A rehearsal also shows what happens when a worker ends the running jobs.
    _record_cancelled(tx, running + moves if is_rehearsal() else moves)
    return found_in


def _cancel_below(tx: Tx, locked: Iterable[Moved], by: str, grace_us: int | None) -> list[Moved]:
    """Cancel the trees of the flows among these jobs, which can add no child job while they are locked.

    A worker locks a flow and its children in the order of their ids, so waiting for a child could deadlock. A child
    that is locked or running gets only the request.
    """
    below = run_script(tx, request_cancel_below((job for job, flags, _ in locked if flags & Flag.FLOW), by, grace_us))
    return [moved for state in PENDING_STATES if below for moved in _cancel_in_state(tx, state, below, "purge_lock")]


def _record_cancelled(tx: Tx, moves: Sequence[Moved]) -> None:
    if moves:
        run_script(tx, consequences(moves))
        run_script(tx, record_uncounted((moved.job_id, RunResult.CANCELLED) for moved in moves))


def _cancel_in_state(tx: Tx, state: State, job_ids: Sequence[bytes], lock: str = "lock") -> list[Moved]:
    """Cancel the given jobs that are in this state (waiting, scheduled or ready), and return their state changes."""
    locked = tx.each(f"{lock}_{state}", job_params(job_ids))
    if locked:
        for name in ("cancel_finished", *CANCEL_STATEMENTS[state]):
            tx.many(name, job_params([job_id for job_id, _ in locked]))
    return [Moved(job_id, flags, State.CANCELLED) for job_id, flags in locked]


def _clear_finished(tx: Tx, job_ids: Sequence[bytes]) -> dict[bytes, State | None]:
    """Return the final state of each of these jobs that has finished, and delete its cancel request.

    A job that does not exist is returned with None.
    """
    states = {job_id: State(state) for state, job_id in tx.each("job_state", job_params(job_ids))}
    ended = {job_id: states.get(job_id) for job_id in job_ids if job_id not in states or states[job_id].ended}
    if ended:
        tx.many("erase_control", job_params(list(ended)))
    return ended
