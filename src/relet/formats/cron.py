"""Parse five-field cron expressions, and compute their due times in a time zone.

Expressions are matched against local times. A local time is a wall-clock reading without a time zone, expressed as
microseconds since 1970-01-01 00:00.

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
from collections.abc import Collection, Iterator
from datetime import UTC, date, datetime, timedelta, tzinfo
from functools import lru_cache
from itertools import takewhile
from typing import TYPE_CHECKING

import msgspec

from relet.errors import UsageError
from relet.formats.field_errors import field_error
from relet.formats.suggest import nearest
from relet.formats.textsafe import shown
from relet.runtime.clock import DAY, HOUR, MINUTE, SECOND

if TYPE_CHECKING:
    from cronsim import CronSim

# ── Expressions and local times ──


MACROS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}

_FIELDS = (
    ("minute", "0 to 59", 60),
    ("hour", "0 to 23", 24),
    ("day of the month", "1 to 31, L for the last, LW for the last weekday", 31),
    ("month", "1 to 12, or jan to dec", 12),
    ("day of the week", "0 to 7 (0 and 7 are Sunday), or sun to sat; mon#1 is the first Monday, 5L the last Friday", 7),
)
_EXAMPLE = 'Example: "30 9 * * mon-fri" is 09:30 on Monday to Friday.'
_ORDINALS = {"1": "1st", "2": "2nd", "3": "3rd"}
_LONGEST_TEXT = 200
REMEMBERED_SCHEDULES = 2**15
"""The size of a cache with an entry for each schedule. It is more than one scrape of the metrics reads."""
_PROBED_FROM = datetime(2000, 1, 1)  # noqa: DTZ001 - local times have no time zone
_NAIVE_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 - a local time
_EPOCH_DAY = _NAIVE_EPOCH.toordinal()
_LAST = (datetime(9900, 1, 1) - _NAIVE_EPOCH) // timedelta(microseconds=1)  # noqa: DTZ001 - a local time


class Cron(msgspec.Struct, frozen=True):
    """A parsed and validated cron expression."""

    fields: str
    """The five fields, separated by single spaces."""
    sim: CronSim
    hourly: bool
    """Whether the expression matches all 24 hours of the day, as "15 * * * *" does."""
    repeats: bool
    """Whether the schedule also runs in the repeated hour when the clocks go back."""

    def matches_from(self, local: int) -> Iterator[int]:
        """Yield the matching local times from `local` on, in ascending order.

        Stop if there is no match within 50 years, or after the year 9900.
        """
        if local <= _LAST:
            for match in _cronsim(self.fields, _NAIVE_EPOCH + timedelta(microseconds=local - 1)):
                yield (match - _NAIVE_EPOCH) // timedelta(microseconds=1)

    def count(self, low: int, top: int) -> int:
        """Count the matching local times with `low <= time < top`. The cost grows with the number of days."""
        if top <= low:
            return 0
        days = sum(self._matches_day(day) for day in range(low // DAY, top // DAY))
        return (
            days * len(self.sim.hours) * len(self.sim.minutes)
            - self._count_earlier_that_day(low)
            + self._count_earlier_that_day(top)
        )

    def _count_earlier_that_day(self, local: int) -> int:
        """Count the matching times that come before `local` on the same day."""
        day, rest = divmod(local, DAY)
        if not self._matches_day(day):
            return 0
        hour, rest = divmod(rest, HOUR)
        minute = -(-rest // MINUTE)
        in_hour = sum(each < minute for each in self.sim.minutes) if hour in self.sim.hours else 0
        return sum(each < hour for each in self.sim.hours) * len(self.sim.minutes) + in_hour

    def _matches_day(self, day: int) -> bool:
        when = date.fromordinal(_EPOCH_DAY + day)
        return when.month in self.sim.months and self.sim.match_day(when)


def parse(text: str) -> Cron:
    """Parse a cron expression: five fields as in Debian's cron, or a macro such as `@daily`.

    Names are case-insensitive. If either of the two day fields begins with `*`, a day must match both fields. Otherwise
    it must match one of them. Raises `UsageError` with the problem and its position.
    """
    if not isinstance(text, str):  # pyright: ignore[reportUnnecessaryIsInstance]  callers may not use a type checker
        raise UsageError(f"cron: expected text, got {type(text).__name__}. {_EXAMPLE}")
    if len(text) > _LONGEST_TEXT:
        raise UsageError(f"cron: the expression is longer than {_LONGEST_TEXT} characters. {_EXAMPLE}")
    fields = list(re.finditer(r"\S+", _expand_macro(text)))
    if len(fields) != len(_FIELDS):
        raise UsageError(
            f"cron {shown(text)} is not a valid cron expression: {_field_count_problem(len(fields))} {_EXAMPLE}"
        )
    for field_index, field in enumerate(fields):
        _check_field(text, field_index, field)
    sim = _checked_cronsim(text, " ".join(field[0] for field in fields))
    hourly = len(sim.hours) == 24
    return Cron(" ".join(sim.parts[1:]), sim, hourly, hourly or fields[0][0].startswith("*"))


@lru_cache(maxsize=REMEMBERED_SCHEDULES)
def check(text: str) -> None:
    """Raise `UsageError` as `parse` does.

    Valid texts are remembered, because every read of a schedule checks one. The `Cron` is not, because it takes kilobytes.
    """
    parse(text)


@lru_cache(maxsize=REMEMBERED_SCHEDULES)
def explain(text: str) -> str:
    """Describe a cron expression in English, for example "at 09:30 on Monday to Friday"."""
    words = parse(text).sim.explain().replace(" through ", " to ")
    # Correct the ordinals "21th", "22th", "23th" and "31th", which the cronsim library gets wrong.
    words = re.sub(r"\b([2-5])([123])th\b", lambda day: day[1] + _ORDINALS[day[2]], words)
    return words[0].lower() + words[1:]


def _expand_macro(text: str) -> str:
    """Expand a macro such as `@daily` into five fields. Return any other text unchanged."""
    word = text.strip().lower()
    if not word.startswith("@"):
        return text
    if word not in MACROS:
        advice = " A schedule cannot run at boot time." if word == "@reboot" else ""
        raise UsageError(f"cron {shown(text)}: unknown macro.{advice} Use one of {', '.join(MACROS)}.")
    return MACROS[word]


def _field_count_problem(count: int) -> str:
    wanted = "a schedule has 5: minute, hour, day of the month, month, day of the week."
    advice = ' For seconds, use an interval: every="10s".' if count == 6 else ""
    return f"it has {count} field{'' if count == 1 else 's'}; {wanted}{advice}"


def _check_field(text: str, field_index: int, field: re.Match[str]) -> None:
    """Raise UsageError if a comma-separated part of a field is invalid, or has a step larger than the field's range."""
    start = field.start()
    for term in field[0].split(","):
        what_is_wrong = _term_problem(term, field_index)
        if what_is_wrong:
            field_name = _FIELDS[field_index][0]
            raise UsageError(
                f"cron {shown(text)}: the {field_name} {shown(term)} at character {start + 1} {what_is_wrong} "
                f"{_EXAMPLE}"
            )
        start += len(term) + 1


def _term_problem(term: str, field_index: int) -> str | None:
    _, values, size = _FIELDS[field_index]
    matched = _values_of(term, field_index)
    if matched is None:
        return f"is not valid.{_syntax_hint(term)} Allowed values are {values}."
    span, _, step = term.partition("/")
    if step and int(step) > size:
        advice = (
            f' For times that do not fit into an hour, use an interval: every="{step}m".' if field_index == 0 else ""
        )
        return f"has a step larger than {size}.{advice}"
    if step and "-" in span and len(_values_of(span, field_index) or ()) == 1:
        # Cron implementations disagree about the meaning of a term such as "5-5/2", so it is refused.
        return "has a step on a range of only one value."
    return None


def _cronsim(fields: str, after: datetime) -> CronSim:
    """Return a cronsim iterator over the matching times. Raises ValueError.

    The package cronsim is imported here because most programs never parse a cron expression.
    """
    from cronsim import CronSim, CronSimError

    try:
        return CronSim(fields, after)
    except CronSimError as error:
        raise ValueError(error) from None


def _values_of(term: str, field_index: int) -> Collection[object] | None:
    """Return the values that one comma-separated part of a cron field matches, or None if that part is invalid."""
    fields = ["*"] * len(_FIELDS)
    fields[field_index] = term
    try:
        sim = _cronsim(" ".join(fields), _PROBED_FROM)
    except ValueError:
        return None
    return (sim.minutes, sim.hours, sim.days, sim.months, sim.weekdays)[field_index]


def _syntax_hint(term: str) -> str:
    if "?" in term:
        return " Write * to match any value."
    if re.fullmatch(r"\w+-\w+(/\d+)?", term):
        return " A range must ascend. Split one that wraps around: fri-sat,sun-mon."
    return ""


def _checked_cronsim(text: str, fields: str) -> CronSim:
    """Build the cronsim iterator. Raises UsageError if the expression never matches, as with 30 February."""
    try:
        sim = _cronsim(fields, _PROBED_FROM)
        if next(_cronsim(fields, _PROBED_FROM), None) is not None:
            return sim
    except ValueError:
        pass
    raise UsageError(f"cron {shown(text)}: no date in 50 years matches this expression. {_EXAMPLE}")


# ── Time zones ──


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
    """The local times with `low <= time < top`, which have one UTC offset."""

    low: int
    top: int
    offset: int
    gap_due_at: int | None
    """The due time of a run that was skipped when the clocks went forward, or None if no run was skipped.

    For example, if the clocks jump from 02:00 to 03:00, a run at 02:30 takes place at 03:00, the start of this span.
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
        """Return the last `number` due times up to and including `until`. At least that many must exist."""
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
        """Yield the spans that cover `after < time <= until`."""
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
    """Return the time of the zone's first offset change after `start`, to the second, or `end` if that is earlier."""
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
    advice += ' Use an IANA name, such as "Europe/Oslo" or "UTC".'
    if "Asia/Calcutta" not in known:  # Debian 13 and Ubuntu 24.04 leave out older names, which browsers still report.
        advice += " This host lacks the older names, such as US/Eastern. To get them, run `pip install tzdata`."
    return f"there is no such time zone on this host.{advice}"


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
