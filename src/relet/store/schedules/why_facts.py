"""Gather, in one snapshot, the facts from which `relet.rules.why.schedule` explains why a schedule is not running now."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from relet.job.state import State
from relet.rules.limits.breaker import queue_breaker, task_breaker
from relet.rules.monitoring.run_conditions import Pause
from relet.rules.why.limited import LimitWait
from relet.rules.why.schedule import LastFiring, ScheduleDependency, ScheduleSituation
from relet.rules.why.words import MAX_LISTED
from relet.store.db.db_connection import Tx, now_in
from relet.store.jobs.listing import read_job
from relet.store.jobs.why_facts import closing_of, limit_wait_of, pause_of, tripped
from relet.store.limits.queues import settings_of
from relet.store.metrics.workers import live_workers
from relet.store.port.rows import FiringRow, ScheduleRow
from relet.store.schedules.reading import LATEST_AT, read_schedule

MAX_RUNS_INSPECTED = 20
"""The maximum number of a schedule's unfinished runs that are inspected to explain why it is not running."""


def schedule_situation_of(tx: Tx, name: str) -> ScheduleSituation | None:
    """Return everything that decides whether a schedule runs now, or None if no schedule has this name."""
    row = read_schedule(tx, name)
    if row is None:
        return None
    queue = settings_of(tx, row.definition.queue)
    live = _run_states(tx, row)
    return ScheduleSituation(
        schedule=row.definition,
        now=now_in(tx),
        progress=row.progress,
        unreadable=row.unreadable,
        dormant=row.dormant,
        disabled=_pause_or_none(row.disabled_at, row.disabled_by, row.disable_reason),
        trial_at=row.trial_at,
        paused=_pause_or_none(row.paused_at, row.paused_by, row.pause_reason),
        failures=row.failures,
        error=row.error or "",
        live=live,
        lines=tuple(_limit_waits(tx, live)),
        making_up=row.making_up,
        needed=tuple(_dependency_state(tx, each) for each in row.unmet),
        last=_last_firing(tx, name),
        queue_paused=pause_of(queue),
        queue_closed=closing_of(queue),
        limit=queue.limit,
        workers=live_workers(tx, queue),
        breakers=tuple(tripped(tx, task_breaker(row.definition.task), queue_breaker(row.definition.queue))),
    )


def _pause_or_none(at: int | None, by: str | None, reason: str | None) -> Pause | None:
    return None if at is None else Pause(at, by or "", reason or "")


def _run_states(tx: Tx, row: ScheduleRow) -> tuple[tuple[bytes, str], ...]:
    jobs = [
        (job_id, read_job(tx, job_id) if index < MAX_RUNS_INSPECTED else None) for index, job_id in enumerate(row.live)
    ]
    return tuple((job_id, "?" if job is None else job.state.value) for job_id, job in jobs)


def _limit_waits(tx: Tx, live: Sequence[tuple[bytes, str]]) -> Iterator[tuple[bytes, LimitWait]]:
    """Yield (job id, status of the limit) for those of a schedule's first few waiting jobs that a limit blocks."""
    waiting = [job_id for job_id, state in live if state == State.WAITING][:MAX_LISTED]
    waits = ((job_id, limit_wait_of(tx, job_id)) for job_id in waiting)
    yield from ((job_id, line) for job_id, line in waits if line is not None)


def _dependency_state(tx: Tx, name: str) -> ScheduleDependency:
    row = read_schedule(tx, name)
    return ScheduleDependency(name, "" if row is None else row.state)


def _last_firing(tx: Tx, name: str) -> LastFiring | None:
    firings = [FiringRow(*row) for row in tx.all("firing_page", schedule=name, older_at=LATEST_AT, limit=1)]
    return LastFiring(firings[0].due_at, firings[0].job_id, firings[0].cause, firings[0].outcome) if firings else None
