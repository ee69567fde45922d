"""Decide when to retry a scheduled task that was disabled after too many failures in a row.

Such a retry is called a trial. The task is enabled again as soon as one of its runs succeeds. There are trials only for
tasks that use the default failure limit. This module does no I/O.
"""

from __future__ import annotations

from contextlib import suppress

from relet.errors import UsageError
from relet.job.schedule import Schedule
from relet.runtime.clock import HOUR, MINUTE

TRIAL = "trial after failures"
"""The reason recorded with a trial job, which tests whether a schedule that was disabled after failures works again."""

FIRST_DELAY_US = MINUTE
MAX_DELAY_US = HOUR


def is_disabled_by_failures(by: str | None, reason: str | None) -> bool:
    """Return whether Relet disabled a schedule automatically, because it failed too many times in a row.

    `by` and `reason` record who disabled the schedule and why. Checking `by` alone is not enough, because an operator's
    user name may also be "relet".
    """
    return by == "relet" and (reason or "").startswith("its last ")


def next_trial_at(schedule: Schedule, failures: int, ended_at: int) -> int:
    """Return when to retry a schedule that was disabled because its jobs kept failing.

    The retry comes one minute after the last run ended (`ended_at`). This delay doubles with each failed retry. An
    interval or cron schedule then also waits for its next scheduled time. In any case, the retry comes within an hour.

    `failures` is the number of failures in a row, including those that disabled the schedule.
    """
    failed_trials = max(0, failures - (schedule.max_failures or 0))
    earliest = ended_at + min(MAX_DELAY_US, FIRST_DELAY_US << min(failed_trials, 6))
    latest = ended_at + MAX_DELAY_US
    if schedule.rule is not None:
        # If this host does not know the schedule's time zone, do not round the retry up to the next scheduled time.
        with suppress(UsageError):
            return min(latest, schedule.rule.next_after(earliest - 1) or latest)
    return earliest
