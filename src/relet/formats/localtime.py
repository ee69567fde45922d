"""Compute the due times of a cron expression in a time zone, including across daylight saving changes.

Time is divided into periods ("stretches") with a constant UTC offset. Between two periods, the clocks change:

- When the clocks go forward, some local times are skipped (a gap). A run that falls into the gap is due once, at the
  first moment after the gap. If the expression matches every hour, that run is dropped instead.
- When the clocks go back, some local times occur twice (an overlap). A run at such a time is due only the first time.
  It is due both times if the expression matches every hour, or if its minute is `*` or `*/n`.

Debian's cron treats an overlap in the same way. It treats a gap in the same way for expressions without `*` in the
minute and hour (`man 8 cron`, "Notes").
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from itertools import takewhile

import msgspec

from relet.formats.cron import Cron
from relet.formats.field_errors import field_error
from relet.formats.suggest import nearest
from relet.formats.textsafe import shown
from relet.runtime.clock import DAY, MINUTE, SECOND

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
_LONGEST_STRETCH = 30 * DAY
_LONGEST_NAME = 60
_HOURS_AHEAD = re.compile(r"(?:GMT|UTC)?\s*([+-])0?(\d{1,2})(?::?00)?", re.ASCII | re.IGNORECASE)
_HORIZON = 50 * 366 * DAY
_LAST_AT = (datetime(9800, 1, 1, tzinfo=UTC) - datetime(1970, 1, 1, tzinfo=UTC)) // _MICROSECOND
"""Nothing is due after this time. The margin keeps time zone conversions within the range of `datetime`."""


def zone_of(name: str) -> tzinfo:
    """Return the time zone for an IANA name such as "Europe/Oslo". Raises `UsageError` with the closest known name.

    Zone data comes from the system, or from the `tzdata` package if the system has none. "UTC" needs neither.
    """
    if name == "UTC":
        return UTC
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    try:
        if isinstance(name, str) and not name.startswith(("posix/", "right/")):  # pyright: ignore[reportUnnecessaryIsInstance]  callers may not use a type checker
            return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        pass
    raise field_error("tz", f"{shown(name)} cannot be used: {_unknown_zone_message(str(name))}", prefix="tz ")


class Stretch(msgspec.Struct, frozen=True):
    """A period with a constant UTC offset, from `start` up to but excluding `end`. All values are in microseconds."""

    start: int
    end: int
    offset: int


def offset_at(zone: tzinfo, at: int) -> int:
    """Return the zone's UTC offset at the time `at`, in microseconds."""
    # Avoid `fromtimestamp`, which fails on Windows before 1970 and after the year 3000.
    offset = (_EPOCH + timedelta(0, at // SECOND)).astimezone(zone).utcoffset()
    return 0 if offset is None else offset // _MICROSECOND


def stretches(zone: tzinfo, start: int, end: int) -> Iterator[Stretch]:
    """Split a period wherever the zone's UTC offset changes, and at least once a month.

    Two changes within one day that cancel each other would be missed. No zone has had such changes since 1970.
    """
    while start < end:
        stop = _next_offset_change(zone, start, min(end, start + _LONGEST_STRETCH))
        yield Stretch(start, stop, offset_at(zone, start))
        start = stop


class _Span(msgspec.Struct, frozen=True):
    """A range of local times with one UTC offset, in which to search for matches of a cron expression.

    The range is `low <= time < top`.
    """

    low: int
    top: int
    offset: int
    gap_due_at: int | None
    """The time of an extra run that replaces a run lost to daylight saving time, or None if no run was lost.

    For example, the clocks jump from 02:00 to 03:00, so a run scheduled for 02:30 never comes up. It takes place at
    03:00 instead, which is the start of this range.
    """


class LocalTimes(msgspec.Struct, frozen=True):
    """The due times of a cron expression in a time zone, as strictly ascending microseconds since the Unix epoch."""

    cron: Cron
    zone: tzinfo

    def next_after(self, at: int) -> int | None:
        """Return the first due time after `at`, or None if there is none within 50 years and before the year 9800."""
        last = min(at + _HORIZON, _LAST_AT)
        while at < last:
            start = self._not_due_before(at)
            if start is None:
                return None
            at = start + 5 * DAY
            due_at = next(self.between(start, at), None)
            if due_at is not None:
                return due_at
        return None

    def between(self, after: int, until: int) -> Iterator[int]:
        """Yield all due times after `after`, up to and including `until`."""
        for span in self._spans(after, until):
            if span.gap_due_at is not None:
                yield span.gap_due_at
            matches = takewhile(span.top.__gt__, self.cron.matches_from(span.low))
            yield from (local - span.offset for local in matches)

    def count(self, after: int, until: int) -> int:
        """Count the due times after `after`, up to and including `until`. The cost grows with the number of days."""
        spans = self._spans(after, until)
        return sum(self.cron.count(span.low, span.top) + (span.gap_due_at is not None) for span in spans)

    def latest(self, number: int, until: int) -> tuple[int, ...]:
        """Return the schedule's last `number` due times, up to and including `until`. At least that many must exist.

        A binary search finds how many minutes to look back.
        """
        reach = 1
        while self.count(until - reach * MINUTE, until) < number:
            reach *= 2
        minutes_back = bisect_left(range(reach), number, key=lambda back: self.count(until - back * MINUTE, until))
        return tuple(self.between(until - minutes_back * MINUTE, until))[-number:]

    def _not_due_before(self, at: int) -> int | None:
        """Return a time before which the schedule is certainly not due, or None if it is never due again after `at`.

        The exact search for the next due time starts there, and so can skip years without a match. The estimate ignores
        clock changes in the time zone. It is early enough to allow for a change of one day, the largest there has been.
        """
        offset = offset_at(self.zone, at)
        local = next(self.cron.matches_from(at + offset - DAY), None)
        return None if local is None else max(at, local - offset - 2 * DAY)

    def _spans(self, after: int, until: int) -> Iterator[_Span]:
        """Yield the ranges of local time in which to look for matches of the cron expression.

        The search covers `after < time <= until`. Each range has a single UTC offset.
        """
        start = after + 1
        end = until + 1
        local_seen_until = max(each.end + each.offset for each in stretches(self.zone, start - DAY, start))
        for stretch in stretches(self.zone, start, end):
            low = stretch.start + stretch.offset
            top = stretch.end + stretch.offset
            gap_due_at = stretch.start if self._gap_skipped_a_match(local_seen_until, low) else None
            yield _Span(low if self.cron.repeats else max(low, local_seen_until), top, stretch.offset, gap_due_at)
            local_seen_until = max(local_seen_until, top)

    def _gap_skipped_a_match(self, local_seen_until: int, low: int) -> bool:
        """Return whether a cron schedule must make up for a run that it missed when the clocks went forward.

        For example, if the clocks jump from 02:00 to 03:00, a 02:30 run takes place at 03:00. No extra run is needed if
        the schedule runs at 03:00 anyway.
        """
        if low <= local_seen_until or self.cron.hourly:
            return False
        return self.cron.count(local_seen_until, low) > 0 and self.cron.count(low, low + 1) == 0


def _next_offset_change(zone: tzinfo, start: int, end: int) -> int:
    """Return the time of the zone's first offset change after `start`, to the second, or `end` if there is none
    earlier.
    """
    offset = offset_at(zone, start)
    while start < end:
        probe = min(start + DAY, end)
        if offset_at(zone, probe) != offset:
            seconds = range(start // SECOND, probe // SECOND + 1)
            return seconds[bisect_left(seconds, True, key=lambda s: offset_at(zone, s * SECOND) != offset)] * SECOND
        start = probe
    return end


def _unknown_zone_message(name: str) -> str:
    from zoneinfo import available_timezones

    known = available_timezones()
    if not known:
        return "this host has no time zones. Install the system's tzdata, or `pip install tzdata`."
    close = _fixed_offset_zone(name, known) or _closest_zone(name, known)
    advice = f' Did you mean "{close}"?' if close else ""
    if close and close.startswith("Etc/GMT"):
        advice += " The sign of Etc/GMT zones is inverted."
    return f'there is no such time zone on this host.{advice} Use an IANA name, such as "Europe/Oslo" or "UTC".'


def _fixed_offset_zone(name: str, known: set[str]) -> str | None:
    """Return the fixed-offset zone for a name such as "GMT+2", which is "Etc/GMT-2", or None."""
    hours = _HOURS_AHEAD.fullmatch(name.strip())
    zone = hours and f"Etc/GMT{'-' if hours[1] == '+' else '+'}{int(hours[2])}"
    return zone if zone in known else None


def _closest_zone(name: str, known: set[str]) -> str | None:
    """Suggest a zone that matches the name ignoring case, by its city, or with one typo.

    Typos are not considered for short names, which would match too many zones.
    """
    wanted = name[:_LONGEST_NAME].strip().lower().replace(" ", "_")
    # Never suggest an Etc/GMT zone for a typo. Similar names such as Etc/GMT+1 and Etc/GMT-1 have different offsets.
    candidates = sorted(zone for zone in known if not zone.startswith("Etc/GMT"))
    zones = {zone.rpartition("/")[2].lower(): zone for zone in candidates} | {zone.lower(): zone for zone in candidates}
    is_area = any(zone.startswith(f"{wanted}/") for zone in zones)
    suggestion = wanted if wanted in zones else None if is_area or len(wanted) < 5 else nearest(wanted, zones, 1)
    return zones[suggestion] if suggestion else None
