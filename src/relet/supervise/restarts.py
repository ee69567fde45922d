"""Whether a process that has ended is started again, and when. Pure.

Ends are counted over a sliding window, as Erlang's supervisors and systemd do: a loop of crashes is seen whenever it begins, also
after days of health.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from relet.runtime.clock import MS, SECOND, Rng
from relet.supervise.program import Restarts

GROWTH = 1.5
MOST_BACKOFF_US = 15 * SECOND
JITTER = 0.2
HEALTHY_US = 30 * SECOND
"""A run of this length makes the next back-off begin anew."""


class RunEnd(NamedTuple):
    """How a run ended."""

    at: int
    """On the steady clock."""
    lasted_us: int
    """From when it was ready; 0: it never was."""
    status: int
    """Its exit status; negative: the signal that ended it."""


class Again(NamedTuple):
    """Start it at this time."""

    at: int


class GaveUp(NamedTuple):
    """Errored: try again at `until`; None: when somebody says so."""

    until: int | None
    reason: str


class Finished(NamedTuple):
    """It was meant to end."""


Verdict = Again | GaveUp | Finished


class EndHistory(msgspec.Struct, frozen=True):
    """What a slot remembers of its ends."""

    ends: tuple[int, ...] = ()
    """When, within the window: those that count."""
    unstable: int = 0
    """In a row."""
    restarts: int = 0
    """Ever."""
    worked: bool = False
    """It was ready once: so its configuration is right, and what looks wrong now may pass, such as half a deploy."""

    def after(self, end: RunEnd, rules: Restarts, rng: Rng) -> tuple[EndHistory, Verdict]:
        """What comes after this end."""
        unstable = end.lasted_us < rules.min_uptime_us
        ends = tuple(at for at in self.ends if end.at - at < rules.window_us)
        if unstable or end.status != 0:
            ends = (*ends, end.at)
        streak = self.unstable + 1 if unstable else 0 if end.lasted_us >= HEALTHY_US else self.unstable
        worked = self.worked or end.lasted_us > 0
        wrong = not worked and end.status in rules.wrong_exit_codes
        verdict = _verdict(end, rules, len(ends), _backoff(rules, streak, rng) if unstable else 0, wrong=wrong)
        return EndHistory(ends, streak, self.restarts + isinstance(verdict, Again), worked), verdict

    def forgiven(self) -> EndHistory:
        """Somebody wants it tried anew."""
        return EndHistory(restarts=self.restarts, worked=self.worked)


def _verdict(end: RunEnd, rules: Restarts, ends: int, backoff_us: int, *, wrong: bool) -> Verdict:
    if not rules.autorestart or end.status in rules.stop_exit_codes:
        return Finished()
    if wrong:
        return GaveUp(None, "it says that its configuration is wrong")
    if ends > rules.most:
        until = end.at + rules.cooldown_us if rules.cooldown_us else None
        return GaveUp(until, f"it ended {ends} times within {rules.window_us // SECOND} s")
    return Again(end.at + rules.delay_us + backoff_us)


def _backoff(rules: Restarts, unstable: int, rng: Rng) -> int:
    grown = min(rules.backoff_us * GROWTH ** min(unstable - 1, 64), MOST_BACKOFF_US)
    return round(grown * rng.uniform(1 - JITTER, 1 + JITTER) / MS) * MS
