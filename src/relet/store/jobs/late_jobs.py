"""End the jobs that have expired or passed their deadline without being claimed, many in one transaction.

A limit lets only a few jobs through at a time, even if each gives its start back. A large backlog of late jobs would
therefore delay fresh jobs for long. This module claims and settles such jobs without passing their limits. It does both
in one transaction, because a job whose claim is lost counts as started, and could then no longer expire.

Jobs that no worker may take are ended in the same way. They collect at the front of their lanes, so only a lane that
begins with such a job is searched.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache, partial
from operator import itemgetter
from typing import Any

from relet.job.at_most_once import refusal_to_repeat, was_interrupted
from relet.job.job import Claim, Counters, options_of
from relet.job.lateness import LATE_BATCH, StartLimits
from relet.job.settlement import Policy, Settle, settle
from relet.rules.limits.limits import KEPT_PLACE_HEAD_START_US, waiting_position
from relet.rules.monitoring.run_conditions import LiveWorker
from relet.runtime.clock import jitter
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Params, Row, Tx, now_in
from relet.store.db.requirements import decode_needs
from relet.store.jobs.turn import write_settles
from relet.store.metrics.run_stats import count_runs
from relet.store.metrics.workers import live_worker, session_row, session_rows
from relet.store.port.isolation import Selection
from relet.store.port.values import Backlog, EndedLateJobs, LanePosition, LaneSearch

MAX_OVERTAKING = 200
"""How many fresh jobs move ahead of a backlog of late jobs at a time."""


class LateJobMethods(StoreMethods):
    """The store methods that end late jobs in batches, shared by all database engines."""

    def end_late_jobs(
        self, session_id: bytes, backlog: Backlog, tasks: Mapping[str, StartLimits], limit: int, *, overtake: bool
    ) -> EndedLateJobs:
        """End those of the first `limit` jobs of a backlog that have expired or passed their deadline.

        They end as if this worker had claimed them, but use nothing of any limit. `tasks` holds the worker's tasks, with
        their expiries and deadlines. Jobs of other tasks and of paused queues are left alone.

        With `overtake`, if the whole batch was late, the first jobs that are too young to be late move to the front.
        Finding them reads the whole backlog.
        """
        parts = self._write_batch("late jobs", partial(_end_late_jobs, session_id, backlog, tasks, overtake), limit)
        return EndedLateJobs([one for part in parts for one in part.settles], any(part.has_more for part in parts))

    def stuck_lanes(self, session_id: bytes) -> list[LanePosition]:
        """Return the front of each lane whose first job no live worker may take, unless its queue is paused."""
        with self._db.read() as tx:
            lanes = [{"queue": queue, "rank": rank} for queue, rank in tx.all("lane_ranks")]
            if not lanes or (own := session_row(tx, session_id)) is None:
                return []
            # Most fleets have workers of one kind, so the other workers' rows seldom have to be read.
            worker = [live_worker(own)]
            fronts = [row for row in tx.each("lane_front", lanes) if not _can_run(worker, row[3], row[0], row[4])]
            workers = _live_workers(tx) if fronts else []
            paused = {queue for (queue,) in tx.all("queues_paused")} if fronts else set[str]()
        return [
            LanePosition(queue, rank, seq)
            for queue, rank, seq, task, needs in fronts
            if queue not in paused and not _can_run(workers, task, queue, needs)
        ]

    def end_stuck_jobs(
        self, session_id: bytes, start: LanePosition, tasks: Mapping[str, StartLimits], limit: int
    ) -> LaneSearch:
        """Read up to `limit` jobs of a lane, and end the late ones that no live worker may take, as `end_late_jobs` does."""
        with self._db.read() as tx:
            now = now_in(tx)
            page = tx.all("late_ready_page", **start._asdict(), limit=limit)
            can_run = cache(partial(_can_run, _live_workers(tx)))
        jobs = [(seq, needs, _next_claim(row, now)) for seq, needs, *row in sorted(page, key=itemgetter(0))]
        stuck = [(seq, claim) for seq, needs, claim in jobs if not can_run(claim.task, claim.queue, needs)]
        late = [
            (seq, claim) for seq, claim in stuck if claim.task in tasks and _settle_if_late(claim, tasks[claim.task])
        ]
        batch = [claim.job_id for _, claim in late[:LATE_BATCH]]
        parts = self._write_batch("late jobs", partial(_end_chosen_jobs, session_id, batch, tasks)) if batch else []
        settles = [one for part in parts for one in part]
        if len(late) > LATE_BATCH and settles:
            return LaneSearch(settles, len(page), start._replace(seq=late[LATE_BATCH][0]))
        if len(page) < limit or not stuck:
            return LaneSearch(settles, len(page), None)
        # Positions are not unique, so the next page begins at the last position again.
        return LaneSearch(settles, len(page), start._replace(seq=max(jobs[-1][0], start.seq + 1)))


def _live_workers(tx: Tx) -> list[LiveWorker]:
    return [live_worker(row) for row in session_rows(tx, 0) if row.live]


def _can_run(workers: Sequence[LiveWorker], task: str, queue: str, needs: str | None) -> bool:
    return any(worker.can_run(task, queue, decode_needs(needs)) for worker in workers)


def _end_chosen_jobs(
    session_id: bytes, job_ids: Sequence[bytes], tasks: Mapping[str, StartLimits], tx: Tx, selection: Selection
) -> list[Settle]:
    if (now := _lock_session(tx, session_id)) is None:
        return []
    chosen = selection.take([{"job_id": job_id} for job_id in job_ids], "job", itemgetter("job_id"))
    claims = [_next_claim(row, now) for row in tx.each("late_ready_one", chosen)]
    return _end_if_late(tx, session_id, "ready", claims, tasks)


def _end_late_jobs(
    session_id: bytes, backlog: Backlog, tasks: Mapping[str, StartLimits], overtake: bool, tx: Tx, selection: Selection
) -> EndedLateJobs:
    if (now := _lock_session(tx, session_id)) is None:
        return EndedLateJobs([], has_more=False)
    table = "waiting" if backlog.limit_name else "ready"
    front = tx.all(f"late_{table}_front", **backlog._asdict(), limit=selection.read_limit)
    claims = [_next_claim(row, now) for row in selection.take(front, "job")]
    settles = _end_if_late(tx, session_id, table, claims, tasks)
    has_more = bool(settles) and len(front) > selection.read_limit // 2
    # This comes last, so that it also finds the jobs that have arrived during the transaction.
    if overtake and has_more and len(settles) == len(claims):
        last = claims[-1]
        limits = tasks[last.task].for_job(last, options_of(last.options))
        _move_fresh_jobs_to_front(tx, backlog, since_at=now - (limits.earliest_us or 0))
    return EndedLateJobs(settles, has_more)


def _lock_session(tx: Tx, session_id: bytes) -> int | None:
    """Lock the worker's session and return the store's time, or None if the session has ended."""
    session = tx.all("session_lock_shared", session_id=session_id)
    return int(session[0][1]) if session and session[0][0] else None


def _end_if_late(
    tx: Tx, session_id: bytes, table: str, claims: Sequence[Claim], tasks: Mapping[str, StartLimits]
) -> list[Settle]:
    """Claim and settle the late ones of these jobs, whose rows in `table` the caller has locked."""
    paused = {queue for (queue,) in tx.all("queues_paused")}
    late = [
        (claim, decided)
        for claim in claims
        if claim.task in tasks and claim.queue not in paused and (decided := _settle_if_late(claim, tasks[claim.task]))
    ]
    if not late:
        return []
    tx.many("late_claim", [_claim_params(session_id, claim) for claim, _ in late])
    tx.many(f"cancel_{table}", [{"job_id": claim.job_id} for claim, _ in late])
    settles = [decided for _, decided in late]
    count_runs(tx, settles, write_settles(tx, session_id, settles))
    return settles


def _next_claim(row: Sequence[Any], now: int) -> Claim:
    """Describe a job as if a worker had just claimed it, but without its arguments."""
    job_id, epoch, task, queue, rank, flags, *counters, ready_at, options, created_at = row
    return Claim(
        job_id, epoch, task, queue, rank, 0, flags, Counters(*counters), "", options, created_at, now, None, ready_at
    )


def _settle_if_late(claim: Claim, defaults: StartLimits) -> Settle | None:
    options = options_of(claim.options)
    outcome = defaults.for_job(claim, options).outcome_if_exceeded(claim)
    if outcome is not None and (defaults.at_most_once or options.at_most_once) and was_interrupted(claim):
        outcome = refusal_to_repeat(claim, ())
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
