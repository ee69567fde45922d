"""The time ranges of charts and lists."""

from __future__ import annotations

from typing import NamedTuple

from relet.clock import HOUR, MINUTE
from relet.web.pages.page import Look


class Range(NamedTuple):
    """The time up to now, in steps. Its name is its duration."""

    name: str
    step_us: int
    steps: int
    per: str
    form: str
    """How its times are written, for `strftime`."""

    def starts(self, now: int) -> range:
        """When each step begins; the last one is not over."""
        last = now // self.step_us * self.step_us
        return range(last - (self.steps - 1) * self.step_us, last + 1, self.step_us)


RANGES = {
    "1h": Range("1h", MINUTE, 60, "minute", "%H:%M"),
    "24h": Range("24h", HOUR, 24, "hour", "%H:%M"),
    "7d": Range("7d", 6 * HOUR, 28, "6 hours", "%a %H:%M"),
}


def range_of(look: Look, default: str = "1h") -> Range:
    """The range that a page is asked for."""
    return RANGES.get(look.query.get("range", ""), RANGES[default])
