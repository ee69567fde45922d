"""Decide when to retry a scheduled task that was disabled after too many failures.

This applies only to the default failure limit. Such a retry is called a trial, and the task is enabled again as soon as
one of its runs succeeds. This module does no I/O.
"""

from __future__ import annotations

from contextlib import suppress

from relet.errors import UsageError
from relet.job.schedule import Schedule
from relet.runtime.clock import HOUR, MINUTE

TRIAL = "trial after failures"
"""The creation reason stored with a job that tests whether a schedule disabled by failures works again."""

FIRST_DELAY_US = MINUTE
MAX_DELAY_US = HOUR


def is_disabled_by_failures(by: str | None, reason: str | None) -> bool:
    """Return whether a schedule was disabled by its failure limit.

    The reason is checked too, because an operator's user name may also be "relet".
    """
    return by == "relet" and (reason or "").startswith("its last ")


def next_trial_at(schedule: Schedule, failures: int, ended_at: int) -> int:
    """Return when to retry a schedule that was disabled after `failures` consecutive failures.

    The delay counts from the end of the last run, and doubles with each failed retry, up to an hour. Within that hour,
    a regular due time is preferred.
    """
    failed_trials = max(0, failures - (schedule.max_failures or 0))
    earliest = ended_at + min(MAX_DELAY_US, FIRST_DELAY_US << min(failed_trials, 6))
    latest = ended_at + MAX_DELAY_US
    if schedule.rule is not None:
        with suppress(UsageError):  # This host does not know the schedule's time zone.
            return min(latest, schedule.rule.next_after(earliest - 1) or latest)
    return earliest
