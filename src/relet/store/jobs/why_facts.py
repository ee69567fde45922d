"""Read the facts that are needed to explain why a job is not running, all from one database snapshot.

`relet.rules.why.jobs` turns them into the explanation.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any
from uuid import UUID

from relet.job.job import options_of
from relet.job.state import State
from relet.rules.limits.breaker import queue_breaker, task_breaker
from relet.rules.monitoring.run_conditions import ClaimLease, Closed, Pause
from relet.rules.why.jobs import Dependency, JobSituation, OrderPosition
from relet.rules.why.limited import LimitWait, Share, TrippedBreaker
from relet.rules.why.words import MAX_LISTED
from relet.store.db.db_connection import Tx, now_in
from relet.store.dependencies.reading import edges_of, parents_of
from relet.store.jobs.blocked_loops import read_blocked_loops
from relet.store.jobs.listing import ORDER_KEY_COUNT_CAP, line_row, read_job
from relet.store.limits.breakers import read_breaker
from relet.store.limits.budgets import budgets_pausing
from relet.store.limits.keyed_limits import gate_rows
from relet.store.limits.queues import settings_of
from relet.store.metrics.workers import live_workers
from relet.store.port.rows import JobRow, QueueRow

MAX_AHEAD_COUNTED = 10_000


def situation_of(tx: Tx, job_id: bytes) -> JobSituation | None:
    """Return all facts that determine whether the job can run now, or None if it does not exist."""
    job = read_job(tx, job_id)
    if job is None:
        return None
    queue = settings_of(tx, job.queue)
    snoozed_by = [name for (name,) in tx.all("why_postponed", job_id=job_id)]
    return JobSituation(
        **_job_facts(job),
        **_state_facts(tx, job),
        now=now_in(tx),
        paused=pause_of(queue),
        closed=closing_of(queue),
        limit=queue.limit,
        order=_order_key_position(tx, job_id),
        breakers=tuple(tripped(tx, task_breaker(job.task), queue_breaker(job.queue), *snoozed_by)),
        snoozed_by="".join(snoozed_by),
        workers=live_workers(tx, queue),
        blocked_loops=tuple(read_blocked_loops(tx)),
    )


def _job_facts(job: JobRow) -> dict[str, Any]:
    options = options_of(job.options)
    return {
        "job_id": job.id,
        "task": job.task,
        "queue": job.queue,
        "state": job.state,
        "needs": tuple(json.loads(job.needs)) if job.needs else (),
        "attempt": job.attempt,
        "suspicions": job.suspicions,
        "is_adapted": options.is_adapted,
        "max_attempts": options.max_attempts,
        "retry_state": options.retry_state,
        "expires_at": _time_after_enqueue(job, options.bound(options.expires_us, None)) if job.starts == 0 else None,
        "deadline_at": _time_after_enqueue(job, options.bound(options.deadline_us, None)),
        "run_at": job.run_at,
        "worker": job.worker,
        "ended_at": job.ended_at,
        "error": job.error or "",
        "cancel_asked": job.cancel_asked,
        "fire": options.fire,
    }


def _time_after_enqueue(job: JobRow, us: int | None) -> int | None:
    return None if us is None else job.created_at + us


def _state_facts(tx: Tx, job: JobRow) -> dict[str, Any]:
    """Return the details that explain the job's current state, such as the lease of a running job."""
    if job.state is State.RUNNING:
        return {"lease": _lease(tx, job.id)}
    if job.state is State.DEAD:
        reason, resolved = tx.all("why_dead", job_id=job.id)[0]
        return {"dead_reason": reason, "resolved": bool(resolved)}
    if job.state is State.WAITING:
        return _dependencies(tx, job.id) | {"line": limit_wait_of(tx, job.id)}
    last = tx.all("why_last", job_id=job.id)
    facts = {"last_ended": last[0][0] if last else ""}
    if job.state is not State.READY:
        return facts
    ready_at, ahead = tx.all("why_ahead", job_id=job.id, cap=MAX_AHEAD_COUNTED)[0]
    share = [
        Share(tenant, weight, int(own))
        for tenant, weight, own in tx.all("why_share", job_id=job.id, cap=MAX_AHEAD_COUNTED)
    ]
    ahead_of_it = {"ahead": int(ahead), "ahead_capped": ahead >= MAX_AHEAD_COUNTED}
    return {**facts, "ready_at": ready_at, **ahead_of_it, "share": share[0] if share else None}


def _dependencies(tx: Tx, job_id: bytes) -> dict[str, Any]:
    total, left = edges_of(tx, job_id)
    open_edges = [edge for edge in parents_of(tx, job_id, MAX_LISTED) if edge.outcome is None]
    before = {run for (run,) in tx.all("edge_ahead", job_id=job_id)}
    # Relet also adds dependencies between the runs of a schedule, which have no unique key.
    if before and not tx.each("unique_key_of", [{"job_id": job_id}]):
        before.clear()
    dependencies = tuple(
        Dependency(edge.parent_id, edge.name or "", edge.is_batch, edge.state or "gone", edge.parent_id in before)
        for edge in open_edges
    )
    return {"dependencies": dependencies, "dependencies_left": left, "dependencies_total": total}


def limit_wait_of(tx: Tx, job_id: bytes) -> LimitWait | None:
    """Return a job's place among the jobs that wait for a per-key concurrency or rate limit, or None if it is not one."""
    rows = tx.all("why_limit_position", job_id=job_id, cap=MAX_AHEAD_COUNTED)
    if not rows:
        return None
    name, key, ahead = rows[0]
    (gate,) = gate_rows(tx, [(name, key)])
    holders = tx.all("why_holders", limit_name=name, key=key, limit=MAX_LISTED)
    named = tuple((UUID(bytes=holder), task) for holder, task in holders)
    usage = gate.passed, gate.used, gate.paused_until, gate.pause_reason, gate.opens_at, gate.declared
    budgets = tuple(budgets_pausing(tx, gate))
    return LimitWait(name, key, gate.rule, int(ahead), ahead >= MAX_AHEAD_COUNTED, *usage, named, budgets)


def _order_key_position(tx: Tx, job_id: bytes) -> OrderPosition | None:
    """Return a job's place among the jobs with its order key, which run one at a time. None if it has no such place."""
    for (key,) in tx.all("insight_line_of", job_id=job_id):
        return OrderPosition(
            key, is_head=True, others=int(tx.all("insight_line", key=key, cap=ORDER_KEY_COUNT_CAP)[0][1])
        )
    for key, before in tx.all("why_order", job_id=job_id, cap=ORDER_KEY_COUNT_CAP):
        line = line_row(tx, key)
        head = line and (UUID(bytes=line.head.id), line.head.task, line.head.state)
        return OrderPosition(key, is_head=False, others=int(before), head=head)
    return None


def _lease(tx: Tx, job_id: bytes) -> ClaimLease:
    worker, claimed_at, renewed_at, lease_us, live, waits_for_lock = tx.all("why_session", job_id=job_id)[0]
    return ClaimLease(worker, claimed_at, renewed_at, lease_us or 0, bool(live), bool(waits_for_lock))


def pause_of(queue: QueueRow) -> Pause | None:
    """Return the queue's pause, or None if it is not paused."""
    if queue.paused_at is None:
        return None
    return Pause(queue.paused_at, queue.paused_by or "", queue.pause_reason or "", queue.resume_at)


def tripped(tx: Tx, *names: str) -> Iterator[TrippedBreaker]:
    """Yield each of the named circuit breakers that is open or half-open."""
    for name in names:
        row = read_breaker(tx, name)
        if row is not None and row.status.opened_at is not None:
            yield TrippedBreaker(name, row.rule, row.status, row.changed_by, row.out)


def closing_of(queue: QueueRow) -> Closed | None:
    """Return when, by whom and why the queue was closed to new jobs, or None if it is open."""
    if queue.closed_at is None:
        return None
    return Closed(queue.closed_at, queue.closed_by or "", queue.close_reason or "")
