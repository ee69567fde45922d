"""The time ranges that users can choose for charts and lists."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple, TypeVar

from msgspec.structs import replace

from relet.formats.moment import from_at
from relet.records.record import Record
from relet.runtime.clock import HOUR, MINUTE
from relet.web.pages.page import PageRequest

P = TypeVar("P", bound=Record)


class Range(NamedTuple):
    """A time range that ends now, divided into equal intervals for charts. Its name is its duration, such as "24h"."""

    name: str
    step_us: int
    steps: int
    per: str
    time_format: str
    """The `strftime` format for the chart's time labels."""

    def starts(self, now: int) -> range:
        """Return the start time of each interval of the range. The last interval is still in progress."""
        last = now // self.step_us * self.step_us
        return range(last - (self.steps - 1) * self.step_us, last + 1, self.step_us)


RANGES = {
    "1h": Range("1h", MINUTE, 60, "minute", "%H:%M"),
    "24h": Range("24h", HOUR, 24, "hour", "%H:%M"),
    "7d": Range("7d", 6 * HOUR, 28, "6 hours", "%a %H:%M"),
}


def range_of(request: PageRequest, default: str = "1h") -> Range:
    """Return the time range that the `range` query parameter selects."""
    return RANGES.get(request.query.get("range", ""), RANGES[default])


def with_range(request: PageRequest, filters: Mapping[str, Any]) -> dict[str, Any]:
    """Return a list's filters plus the selected time range, if any, for use in the page's links."""
    return {**filters, "range": name} if (name := request.param("range")) in RANGES else dict(filters)


def in_range(request: PageRequest, page: P, noun: str, time_field: str) -> P:
    """Drop the records that are older than the selected time range from one page of results, sorted newest first.

    `noun` is the attribute of `page` that holds the records, such as "jobs". `time_field` is the attribute of a record
    that holds its timestamp.
    """
    chosen = RANGES.get(request.query.get("range", ""))
    if chosen is None:
        return page
    since = from_at(request.call.store.now() - chosen.steps * chosen.step_us)
    rows = getattr(page, noun)
    in_time_range = [row for row in rows if getattr(row, time_field) >= since]
    return page if len(in_time_range) == len(rows) else replace(page, **{noun: in_time_range}, next=None)
