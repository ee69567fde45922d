"""Decide whether a job is too late to start, because it has expired or passed its deadline. This module does no I/O."""

from __future__ import annotations

from typing import NamedTuple

from relet.job.job import Claim, Options
from relet.job.outcome import Ended, Outcome

LATE_ENDS = (Ended.EXPIRE, Ended.DEADLINE)

LATE_BATCH = 200
"""How many late jobs one transaction ends. Fresh jobs move ahead only between two batches, so it must be short."""

_EXPIRED = Outcome(Ended.EXPIRE, error="it was not started before it expired", started=False)
_PAST_DEADLINE = Outcome(Ended.DEADLINE, error="its deadline had passed before this attempt", started=False)


class StartLimits(NamedTuple):
    """An expiry and a deadline, in microseconds after the enqueue. None means that there is no such limit."""

    expires_us: int | None = None
    deadline_us: int | None = None
    at_most_once: bool = False
    """Whether a late job whose last run was cut short ends as interrupted instead."""

    def for_job(self, claim: Claim, options: Options) -> StartLimits:
        """Return the limits that apply to a job, given these defaults of its task. A job that has started cannot expire."""
        expires_us = None if options.starts(claim.epoch - 1) else options.bound(options.expires_us, self.expires_us)
        return StartLimits(expires_us, options.bound(options.deadline_us, self.deadline_us), self.at_most_once)

    @property
    def earliest_us(self) -> int | None:
        """The age at which the first of the limits is reached."""
        return min((limit for limit in (self.expires_us, self.deadline_us) if limit is not None), default=None)

    def outcome_if_exceeded(self, claim: Claim) -> Outcome | None:
        """Return the outcome with which the job ends if it was claimed too late, and otherwise None."""
        age_us = claim.claimed_at - claim.created_at
        if self.expires_us is not None and age_us > self.expires_us:
            return _EXPIRED
        if self.deadline_us is not None and age_us > self.deadline_us:
            return _PAST_DEADLINE
        return None
