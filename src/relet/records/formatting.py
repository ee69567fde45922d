"""Format times, counts and sizes for display, and parse the times that users type."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime, tzinfo

from relet.formats.duration import format_us
from relet.formats.field_errors import invalid_value
from relet.formats.moment import from_at, is_now, parse_time, to_at
from relet.runtime.clock import DAY, MINUTE, SECOND

_TIME_EXAMPLES = "a time like 18:00, 2030-12-31T18:00 or 2030-12-31 18:00 UTC"


def to_epoch_us(when: datetime | str) -> int:
    """Convert a datetime, or its ISO 8601 text, to microseconds since the epoch."""
    return to_at(_datetime(when), name="time")


def ago(when: datetime | str | None, now: int) -> str:
    """Format the time elapsed since `when`, such as "3m". A future time reads "in 3m"."""
    if when is None:
        return ""
    past = now - to_epoch_us(when)
    # A command reads `now` before it reads its records, so a time that has just passed can be a little later than `now`.
    return format_us(max(0, past)) if past > -SECOND else f"in {format_us(-past)}"


def clock(when: datetime | str | None) -> str:
    """Format a time in this host's time zone, to the second."""
    if not when:
        return ""
    moment = _datetime(when)
    with suppress(OSError):  # Windows knows no local time after the year 3000.
        moment = moment.astimezone()
    return moment.strftime("%Y-%m-%d %H:%M:%S %z")


def _datetime(when: datetime | str) -> datetime:
    return datetime.fromisoformat(when) if isinstance(when, str) else when


def plural(count: int, noun: str, nouns: str = "") -> str:
    """Format a count with its noun, such as "1 job" or "1,204 jobs"."""
    return f"{count:,} {noun if count == 1 else nouns or noun + 's'}"


def size(count: int) -> str:
    """Format a number of bytes, such as "64 MB"."""
    value = float(count)
    units = ["B", "kB", "MB", "GB", "TB"]
    while value >= 1000 and len(units) > 1:
        value /= 1000
        units.pop(0)
    return f"{value:.0f} {units[0]}" if value >= 10 or units[0] == "B" else f"{value:.1f} {units[0]}"


def percent(fraction: float | None) -> str:
    """Format a fraction as a percentage, such as "99.98 %". It is never rounded up, so "100 %" means exactly all."""
    if fraction is None:
        return ""
    thousandths = round(fraction * 100_000, 3) // 1
    return f"{min(thousandths, 100_000 if fraction >= 1 else 99_999) / 1000:g} %"


def uptime(fraction: float | None, since: datetime | str | None, now: int, zone: tzinfo | None = None) -> str:
    """Format the uptime of the last day, such as "100 % of the time since 11:40". Returns "" if nothing was measured.

    `zone` defaults to this host's time zone.
    """
    if fraction is None or since is None:
        return ""
    if now - to_epoch_us(since) > DAY - MINUTE:
        return f"{percent(fraction)} of the last day"
    return f"{percent(fraction)} of the time since {short_time(since, now, zone)}"


def short_time(when: datetime | str, now: int, zone: tzinfo | None = None) -> str:
    """Format a past time as "11:40" for today, or else as "2026-12-20 11:40". " UTC" is appended if `zone` is UTC."""
    at = _datetime(when).astimezone(zone)
    today = from_at(now).astimezone(zone)
    day = "" if at.date() == today.date() else f"{at:%Y-%m-%d} "
    return f"{day}{at:%H:%M}{' UTC' if zone is UTC else ''}"


def time_ahead(at: int, now: int, zone: tzinfo | None = None) -> str:
    """Format a time together with its distance from now, such as "2030-12-31 18:00:00 UTC (in 2h)".

    Confirmation messages use this to show how a typed time was understood. `zone` defaults to this host's time zone.
    """
    moment = from_at(at)
    with suppress(OverflowError):  # A time zone change can go past `datetime.max`.
        moment = moment.astimezone(zone or UTC)
    distance = format_us(round(abs(at - now) / SECOND) * SECOND)
    text = clock(moment) if zone is None else f"{moment:%Y-%m-%d %H:%M:%S %Z}"
    return f"{text} (in {distance})" if at >= now else f"{text} ({distance} ago)"


def parse_past_time(text: str | float | None, now: int, *, name: str) -> int | None:
    """Parse a time, or a duration before now ("2h"), into microseconds since the epoch. Raises UsageError."""
    if text is None:
        return None
    if (at := parse_time(text, now, future=False)) is None:
        raise invalid_value(name, f'{text!r} is not a time. Write how long ago, such as "2h", or {_TIME_EXAMPLES}.')
    return at


def parse_future_time(text: str | float, now: int, *, name: str) -> int:
    """Parse a time, or a duration from now ("2h"), into microseconds since the epoch. Raises UsageError."""
    if (at := parse_time(text, now, future=True)) is None:
        raise invalid_value(
            name, f"{text!r} is not a time. Write a duration such as 15m, 2h or 1d, or {_TIME_EXAMPLES}."
        )
    if at < now and {"ago", "yesterday"} & {*str(text).lower().split()}:
        raise invalid_value(name, f"{text!r} is in the past. Give a later time.")
    return at


def parse_due_time(text: str | float, now: int, *, name: str) -> int | None:
    """Parse a job's due time as `parse_future_time` does, but return None for "now"."""
    return None if is_now(text) else parse_future_time(text, now, name=name)


def parse_point_in_time(text: str, now: int, *, name: str, future: bool) -> datetime:
    """Parse a time that a user typed. Raises UsageError.

    A bare number is rejected. It would be read as a number of seconds, but the user more likely meant a year or a Unix
    time.
    """
    at = None if text.strip().replace(".", "").isdecimal() else parse_time(text, now, future=future)
    if at is None:
        raise invalid_value(name, f"{text!r} is not a time. Write {_TIME_EXAMPLES}.")
    return from_at(at)
