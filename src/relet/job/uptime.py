"""For how much of the time something was there, and what that leaves of an objective's error budget. Pure."""

from collections.abc import Iterable
from typing import NamedTuple

from relet.errors import UsageError

OBJECTIVE = 99.9
"""Percent of the time."""

PAUSED = "it is paused by "
UNEXPLAINED = ", who did not say why, nor until when"
IDLE = "no worker is there, and no job waits"


class Outage(NamedTuple):
    """It was not there."""

    began_at: int
    ended_at: int | None
    """None: it goes on."""
    because: str

    @property
    def paused(self) -> bool:
        """Somebody wanted it so."""
        return self.because.startswith(PAUSED)

    @property
    def planned(self) -> bool:
        """And has said why, or until when."""
        return self.paused and not self.because.endswith(UNEXPLAINED)

    @property
    def idle(self) -> bool:
        """Nobody would have noticed: there was nothing to do."""
        return self.because == IDLE

    @property
    def felt(self) -> bool:
        """It counts."""
        return not (self.planned or self.idle)


class Uptime(NamedTuple):
    """Of a span that ends now. Times are microseconds."""

    known_us: int
    """For how much of it anybody has looked."""
    down_us: int
    left_us: int
    """How much longer it may be away in such a span; below 0: the objective is missed."""
    since_at: int
    """Where the time begins that is known."""
    paused_us: int
    """For how much of it it was paused by somebody who said why, or until when. That is not down."""

    @property
    def part(self) -> float | None:
        """Of the time that is known, 0 to 1. None: nothing is."""
        return 1 - self.down_us / self.known_us if self.known_us else None


def uptime_of(outages: Iterable[Outage], since_at: int, now: int, span_us: int, objective: float = OBJECTIVE) -> Uptime:
    """Over the last `span_us`. `since_at`: when somebody began to look. Raises UsageError for an objective that is none.

    Of several things together, a time counts as down when one of them was."""
    if not 0 < objective < 100:
        raise UsageError(f"An objective is a percentage between 0 and 100, such as 99.9; not {objective:g}.")
    began, outages = min(now, max(since_at, now - span_us)), tuple(outages)
    down = _covered((one for one in outages if one.felt), began, now)
    paused = _covered((one for one in outages if one.planned), began, now)
    allowed = round(span_us * (100 - objective) / 100)
    return Uptime(now - began, down, allowed - down, began, paused)


def _covered(outages: Iterable[Outage], began: int, now: int) -> int:
    """How much of that time they cover, each moment once."""
    covered, until = 0, began
    for one in sorted(outages, key=lambda one: one.began_at):
        end = now if one.ended_at is None else min(one.ended_at, now)
        covered += max(0, end - max(one.began_at, until))
        until = max(until, end)
    return covered
