"""Re-enable schedules that were disabled after repeated failures, once they work again.

A disabled schedule runs as a trial at some of its due times, and is enabled again when a run succeeds. Until then,
its column `next_at` says when to consider the next trial, not when the next regular run is due.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from relet.errors import UsageError
from relet.rules.schedules.firing import ScheduleProgress, is_due, progress_from_now
from relet.rules.schedules.schedule import Mode, Schedule
from relet.runtime.clock import MINUTE, SECOND
from relet.store.db.db_connection import Tx
from relet.store.port.rows import ScheduleRow

RECHECK_US = MINUTE
"""How often to check a disabled schedule whose trial run is due, but has to wait."""


class TrialChecks(NamedTuple):
    """Which schedules are due for a trial run, and which have recovered.

    A schedule that keeps failing is disabled. A later trial run re-enables it if the run succeeds.
    """

    trials: list[tuple[ScheduleRow, int]]
    """The disabled schedules that should run once now to see whether they work again, each with that run's time."""
    recovered: list[str]
    """The schedules that were re-enabled by a successful run, after being disabled for repeated failures."""


def check_disabled(tx: Tx, rows: Sequence[ScheduleRow], closed_queues: Collection[str], now: int) -> TrialChecks:
    """Check whether schedules that were disabled after repeated failures can run again.

    A schedule is enabled if one of its jobs has succeeded in the meantime. For each remaining schedule, this decides
    whether a trial run is due, and stores when to check again. The caller must have locked the schedules.
    """
    checks = TrialChecks([], [])
    for row in rows:
        schedule = row.definition
        if row.recovers and not row.failures:
            progress = restarted_progress(row, now)
            tx.run(
                "schedule_enable", schedule=schedule.name, settled_at=progress.settled_until, next_at=progress.next_at
            )
            checks.recovered.append(schedule.name)
            continue
        is_blocked = bool(row.live) or schedule.queue in closed_queues
        plan = _plan_trial(tx, row, now, is_blocked=is_blocked)
        if plan.due_at is not None:
            checks.trials.append((row, plan.due_at))
        tx.run("schedule_set_check", schedule=schedule.name, settled_at=plan.settled_until, next_at=plan.check_at)
    return checks


class _TrialPlan(NamedTuple):
    settled_until: int
    check_at: int | None
    due_at: int | None = None
    """The due time of the trial run to create now, if there is one."""


def _plan_trial(tx: Tx, row: ScheduleRow, now: int, *, is_blocked: bool) -> _TrialPlan:
    """Decide whether a disabled schedule runs now. It runs only at a moment at which it could run if it were enabled."""
    schedule = row.definition
    # A schedule that runs only when triggered needs no trial, because its next triggered run shows whether it works.
    trial_at = None if schedule.mode is Mode.TRIGGERED else row.trial_at
    if trial_at is None or trial_at > now:
        return _TrialPlan(row.progress.settled_until, trial_at)
    recheck = _TrialPlan(row.progress.settled_until, now + RECHECK_US)
    if row.unmet:
        return recheck
    if schedule.rule is None:
        return recheck if is_blocked else recheck._replace(due_at=unused_due_time(tx, schedule, now))
    try:
        due = schedule.rule.due(trial_at - 1, now)
    except UsageError:  # This host does not know the schedule's time zone.
        return recheck
    if is_blocked or not due.fire or tx.all("firing_at", schedule=schedule.name, due_at=due.fire[-1]):
        return _TrialPlan(now, due.next)
    return _TrialPlan(now, due.next, due.fire[-1])


def unused_due_time(tx: Tx, schedule: Schedule, now: int) -> int:
    """Return a due time for an extra run of a schedule, such as a manually triggered one.

    A schedule's runs are identified by their due times, so no two may have the same one. The result is normally `now`.
    It is increased by a microsecond as long as it collides with an existing run or a regular due time.
    """
    at = now
    while _is_regular_due_time(schedule, at) or tx.all("firing_at", schedule=schedule.name, due_at=at):
        at += 1
    return at


def _is_regular_due_time(schedule: Schedule, at: int) -> bool:
    try:
        return is_due(schedule, at)
    except UsageError:  # This host does not know the schedule's time zone.
        return at % SECOND == 0


def restarted_progress(row: ScheduleRow, now: int) -> ScheduleProgress:
    """Return the progress to save for a schedule that is resumed or enabled at `now`, including its next due time.

    This process may be unable to compute that time, for example if a newer version of Relet saved the schedule. The
    schedule is then marked as due now, so that a worker that can compute the time does so at once.
    """
    try:
        return ScheduleProgress(now, now) if row.unreadable else progress_from_now(row.definition, now)
    except UsageError:
        return ScheduleProgress(now, now)
