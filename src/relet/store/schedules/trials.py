"""Let schedules recover after repeated failures have disabled them.

Such a schedule gets an occasional trial run, and is enabled again when a run succeeds. It has no regular due times, so
its column `next_at` holds the time of the next check for a trial run instead.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from relet.errors import UsageError
from relet.job.firing import ScheduleProgress, is_due, progress_from_now
from relet.job.recurrence import ON_TIME_US
from relet.job.schedule import Mode, Schedule
from relet.runtime.clock import MINUTE, SECOND
from relet.store.db.db_connection import Tx
from relet.store.port.rows import ScheduleRow

RECHECK_US = MINUTE
"""How long to wait before looking again at a periodic task that was disabled after repeated failures.

Relet occasionally runs such a task once, to see whether it works again. This interval applies while that trial run is
unfinished or cannot start.
"""


class TrialChecks(NamedTuple):
    """The result of checking disabled schedules."""

    trials: list[tuple[ScheduleRow, int]]
    """The disabled schedules that should run once now to test their recovery, each with the due time to record."""
    recovered: list[str]
    """The names of the schedules that were enabled, because a run has succeeded."""


def check_disabled(tx: Tx, rows: Sequence[ScheduleRow], closed_queues: Collection[str], now: int) -> TrialChecks:
    """Decide which schedules that failures have disabled need a trial run, and enable the ones that have recovered.

    Also store when each must be checked next. The caller must have locked the schedules.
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
        # A schedule that runs only when triggered gets no automatic trial run. Its next triggered run serves as the
        # trial.
        check_at = None if schedule.mode is Mode.TRIGGERED else row.trial_at
        if check_at is not None and check_at <= now:
            if not (row.live or row.unmet or schedule.queue in closed_queues):
                checks.trials.append((row, _trial_due_time(tx, schedule, check_at, now)))
            check_at = now + RECHECK_US
        tx.run("schedule_set_check", schedule=schedule.name, next_at=check_at)
    return checks


def _trial_due_time(tx: Tx, schedule: Schedule, trial_at: int, now: int) -> int:
    is_on_time = now - trial_at <= ON_TIME_US and _is_regular_due_time(schedule, trial_at)
    if is_on_time and not tx.all("firing_at", schedule=schedule.name, due_at=trial_at):
        return trial_at
    return unused_due_time(tx, schedule, now)


def unused_due_time(tx: Tx, schedule: Schedule, now: int) -> int:
    """Choose a due time under which to record an extra run of a schedule, such as a trial run or a manual trigger.

    A schedule can have only one run per due time. The result is therefore the first time from `now` on that is neither
    a regular due time nor used by an earlier run.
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
    """Return the progress (such as the next due time) of a schedule that restarts now.

    If this process cannot compute the next due time, the schedule is marked as due at once. Another worker that can
    compute the time then checks it.
    """
    try:
        return ScheduleProgress(now, now) if row.unreadable else progress_from_now(row.definition, now)
    except UsageError:
        return ScheduleProgress(now, now)
