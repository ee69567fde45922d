"""End the jobs that have expired or passed their deadline while a limit held them up, many in one transaction.

A limit lets only a few jobs through at a time, even if each gives its start back. A large backlog of late jobs would
therefore delay fresh jobs for long. This module claims and settles such jobs without passing their limits. It does both
in one transaction, because a job whose claim is lost counts as started, and could then no longer expire.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from relet.job.job import Claim, Counters, options_of
from relet.job.lateness import StartLimits
from relet.job.settlement import Policy, Settle, settle
from relet.rules.limits.keyed_limits import KEPT_PLACE_HEAD_START_US, waiting_position
from relet.runtime.clock import jitter
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Params, Row, Tx
from relet.store.jobs.turn import write_settles
from relet.store.metrics.run_stats import count_runs
from relet.store.port.isolation import Selection
from relet.store.port.values import Backlog, EndedLateJobs

MAX_OVERTAKING = 200
"""How many fresh jobs move ahead of a backlog of late jobs at a time."""


class LateJobMethods(StoreMethods):
    """The store method that ends late jobs in batches, shared by all database engines."""

    def end_late_jobs(
        self, session_id: bytes, backlog: Backlog, tasks: Mapping[str, StartLimits], limit: int, *, overtake: bool
    ) -> EndedLateJobs:
        parts = self._write_batch("late jobs", partial(_end_late_jobs, session_id, backlog, tasks, overtake), limit)
        return EndedLateJobs([one for part in parts for one in part.settles], any(part.has_more for part in parts))


def _end_late_jobs(
    session_id: bytes, backlog: Backlog, tasks: Mapping[str, StartLimits], overtake: bool, tx: Tx, selection: Selection
) -> EndedLateJobs:
    session = tx.all("session_lock_shared", session_id=session_id)
    if not (session and session[0][0]):
        return EndedLateJobs([], has_more=False)
    now = int(session[0][1])
    table = "waiting" if backlog.limit_name else "ready"
    front = tx.all(f"late_{table}_front", **backlog._asdict(), limit=selection.read_limit)
    paused = {queue for (queue,) in tx.all("queues_paused")}
    claims = [_next_claim(row, now) for row in selection.take(front, "job")]
    late = {
        claim.job_id: (claim, decided)
        for claim in claims
        if claim.task in tasks and claim.queue not in paused and (decided := _settle_if_late(claim, tasks[claim.task]))
    }
    if not late:
        return EndedLateJobs([], has_more=False)
    has_more = len(front) > selection.read_limit // 2
    tx.many("late_claim", [_claim_params(session_id, claim) for claim, _ in late.values()])
    tx.many(f"cancel_{table}", [{"job_id": job_id} for job_id in late])
    settles = [decided for _, decided in late.values()]
    count_runs(tx, settles, write_settles(tx, session_id, settles))
    # This comes last, so that it also finds the jobs that have arrived during the transaction.
    if overtake and has_more and len(late) == len(claims):
        last = claims[-1]
        limits = tasks[last.task].for_job(last, options_of(last.options))
        _move_fresh_jobs_to_front(tx, backlog, since_at=now - (limits.earliest_us or 0))
    return EndedLateJobs(settles, has_more)


def _next_claim(row: Row, now: int) -> Claim:
    """Describe a job as if a worker had just claimed it, but without its arguments."""
    job_id, epoch, task, queue, rank, flags, *counters, ready_at, options, created_at = row
    return Claim(
        job_id, epoch, task, queue, rank, 0, flags, Counters(*counters), "", options, created_at, now, None, ready_at
    )


def _settle_if_late(claim: Claim, defaults: StartLimits) -> Settle | None:
    outcome = defaults.for_job(claim, options_of(claim.options)).outcome_if_exceeded(claim)
    timing = (claim.queue, claim.task, claim.claimed_at - claim.ready_at, -1)
    return None if outcome is None else settle(claim, outcome, Policy(), jitter(), timing)


def _claim_params(session_id: bytes, claim: Claim) -> Params:
    names = ("job_id", "epoch", "queue", "rank", "flags", "claimed_at", "ready_at")
    return {name: getattr(claim, name) for name in names} | claim.counters._asdict() | {"session_id": session_id}


def _move_fresh_jobs_to_front(tx: Tx, backlog: Backlog, since_at: int) -> None:
    """Move the first jobs that joined the backlog after `since_at` ahead of the others of their priority, in order."""
    search = {**backlog._asdict(), "since_at": since_at, "limit": MAX_OVERTAKING}
    if backlog.limit_name:
        _advance_waiters(tx, backlog, tx.all("late_waiting_fresh", **search))
        return
    # Each job that goes to the front passes the previous one, so the oldest goes last.
    rows = [{"job_id": job_id, "run_at": None} for (job_id,) in reversed(tx.all("late_ready_fresh", **search))]
    for statement in ("recall_ready", "cancel_ready", "late_keep_place", "free_ready", "free_waiting") if rows else ():
        tx.many(statement, rows)


def _advance_waiters(tx: Tx, backlog: Backlog, waiters: Sequence[Row]) -> None:
    positions = {job_id: waiting_position(rank, since) - KEPT_PLACE_HEAD_START_US for job_id, rank, since in waiters}
    key = {"limit_name": backlog.limit_name, "key": backlog.key}
    if positions:
        tx.many("gate_waiter_set", [key | {"job_id": job, "line_place": positions[job]} for job in sorted(positions)])
