"""Decide whether a task keeps losing a large share of its jobs, as opposed to a burst or a few. This module does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import NamedTuple

from relet.runtime.clock import HOUR

CRITICAL_JOBS = 5
"""How many jobs of a task must have failed or expired before that can be an outage."""
CRITICAL_SHARE = 0.8
MAJORITY = 0.51
MIN_PERIODS = 3
"""In how many periods jobs must have been lost, so that two unrelated bursts are not taken for an outage."""
MAX_GAP_US = HOUR


class Outcomes(NamedTuple):
    """How the jobs of one task have ended in one minute or hour."""

    at: int
    length_us: int
    succeeded: int
    dead: int
    expired: int
    errors: int = 0
    """The runs that failed unexpectedly, whether their jobs have died or will be retried."""

    @property
    def end_at(self) -> int:
        """The beginning of the next period."""
        return self.at + self.length_us


class Loss(NamedTuple):
    """The jobs that a task has lost from `since_at` until now."""

    since_at: int
    jobs: int
    share: float


def lasting_loss(
    periods: Sequence[Outcomes], lost_in: Callable[[Outcomes], int], share: float, span_us: int
) -> Loss | None:
    """Return the longest loss of at least `share` of the jobs that still goes on, if its losses span `span_us`.

    `periods` has the oldest first. A loss ends with two periods in a row that lose less than half of that share, or
    with an hour without jobs. Its first period is left out of the share, because a burst there would outweigh the rest.
    """
    found = None
    lost = total = periods_with_losses = last_at = 0
    next_lost = next_total = next_at = 0
    for period in reversed(periods):
        lost_now = lost_in(period)
        total_now = max(lost_now, period.succeeded + period.dead + period.expired)
        if not total_now:
            continue
        has_recovered = lost_now + next_lost < share / 2 * (total_now + next_total)
        if next_at and (has_recovered or next_at - period.end_at > MAX_GAP_US):
            break
        if lost_now >= share / 2 * total_now:
            periods_with_losses += 1
            last_at = last_at or period.at
            is_lasting = periods_with_losses >= MIN_PERIODS and last_at - period.end_at >= span_us
            if is_lasting and lost + lost_now >= CRITICAL_JOBS and lost / total >= share:
                found = Loss(period.at, lost + lost_now, lost / total)
        lost += lost_now
        total += total_now
        next_lost, next_total = lost_now, total_now
        next_at = period.at
    return found


def lasting_errors(periods: Sequence[Outcomes], span_us: int) -> Loss | None:
    """Return the same for a task of which four in five runs keep failing unexpectedly, even if they are retried."""
    runs = [period._replace(dead=period.errors, expired=0) for period in periods]
    return lasting_loss(runs, attrgetter("dead"), CRITICAL_SHARE, span_us)
