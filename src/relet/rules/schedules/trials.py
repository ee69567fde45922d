"""Decide when to retry a scheduled task that was disabled after too many failures in a row.

Such a retry is called a trial. The task is enabled again as soon as one of its runs succeeds. There are trials only for
tasks that use the default failure limit. This module does no I/O.
"""

from __future__ import annotations

from contextlib import suppress

from relet.errors import UsageError
from relet.job.stored_texts import AUTOMATIC, FAILED_RUNS_PREFIX
from relet.rules.schedules.schedule import Schedule
from relet.runtime.clock import MINUTE

FIRST_DELAY_US = MINUTE
MAX_DELAY_US = 4 * MINUTE
"""The longest pause after a failed trial. A routine that is due every minute is then tried every five minutes."""


def is_disabled_by_failures(by: str | None, reason: str | None) -> bool:
    """Return whether Relet disabled a schedule automatically, because it failed too many times in a row.

    `by` and `reason` record who disabled the schedule and why. Checking `by` alone is not enough, because an operator's
    user name may also be "relet".
    """
    return by == AUTOMATIC and (reason or "").startswith(FAILED_RUNS_PREFIX)


def next_trial_at(schedule: Schedule, failures: int, ended_at: int, settled_until: int) -> int | None:
    """Return when to retry a schedule that was disabled because its jobs kept failing, or None if it is never due.

    The schedule pauses for one minute after its last run ended (`ended_at`). The pause doubles with each failed trial.
    An interval or cron schedule then waits for its next due time. Due times up to `settled_until` are used up.

    `failures` is the number of failures in a row, including those that disabled the schedule.
    """
    failed_trials = max(0, failures - (schedule.max_failures or 0))
    earliest = ended_at + min(MAX_DELAY_US, FIRST_DELAY_US << min(failed_trials, 6))
    if schedule.rule is not None:
        # A host that does not know the schedule's time zone can only tell when the pause ends.
        with suppress(UsageError):
            return schedule.rule.next_after(max(earliest - 1, settled_until))
    return earliest
