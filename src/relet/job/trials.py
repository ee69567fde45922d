"""Decide when a routine that its default failure limit has disabled tries again. This module does no I/O.

Such a run is called a trial. The routine is enabled again as soon as one of its runs succeeds.
"""

from __future__ import annotations

from contextlib import suppress

from relet.errors import UsageError
from relet.job.schedule import Schedule
from relet.runtime.clock import HOUR, MINUTE

TRIAL = "trial after failures"
"""The creation reason that is stored with the job of a trial."""

FIRST_DELAY_US = MINUTE
MAX_DELAY_US = HOUR


def is_disabled_by_failures(by: str | None, reason: str | None) -> bool:
    """Return whether a schedule was disabled by its failure limit.

    The reason is checked too, because an operator's user name may also be "relet".
    """
    return by == "relet" and (reason or "").startswith("its last ")


def next_trial_at(schedule: Schedule, failures: int, ended_at: int) -> int:
    """Return when the next trial is due, given the failures in a row and the end of the last run.

    The delay doubles with each failed trial, up to an hour. Within that hour, a regular due time is preferred.
    """
    failed_trials = max(0, failures - (schedule.max_failures or 0))
    earliest = ended_at + min(MAX_DELAY_US, FIRST_DELAY_US << min(failed_trials, 6))
    latest = ended_at + MAX_DELAY_US
    if schedule.rule is not None:
        with suppress(UsageError):  # This host does not know the schedule's time zone.
            return min(latest, schedule.rule.next_after(earliest - 1) or latest)
    return earliest
