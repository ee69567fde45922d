"""Re-enable schedules that were disabled after repeated failures, once they work again.

A disabled schedule is occasionally run once as a trial, and is enabled again when a run succeeds. While it is disabled,
its column `next_at` says when to consider the next trial, not when the next regular run is due.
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
"""How often to check a schedule that repeated failures have disabled, while its trial run is pending.

A trial run is one job that shows whether the task works again. It is pending while it is unfinished or cannot start
yet.
"""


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
        # Decide when to run the disabled schedule once, to see whether it works again.
        # A schedule that runs only when triggered needs no such run, because its next triggered run shows that.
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
