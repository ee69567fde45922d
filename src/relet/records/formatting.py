"""Format times, counts and sizes for display, and parse the times that users type."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime, tzinfo

from relet.errors import UsageError
from relet.job.duration import format_us, to_us
from relet.job.moment import from_at, iso_date, to_at
from relet.runtime.clock import DAY, MINUTE


def to_epoch_us(when: datetime | str) -> int:
    """Convert a datetime, or its ISO 8601 text, to microseconds since the epoch."""
    return to_at(_datetime(when), name="time")


def ago(when: datetime | str | None, now: int) -> str:
    """Format the time elapsed since `when`, such as "3m". A future time reads "in 3m"."""
    if when is None:
        return ""
    past = now - to_epoch_us(when)
    return format_us(past) if past >= 0 else f"in {format_us(-past)}"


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
    """Format a past time briefly: "11:40" for today, or else "2026-12-20 11:40". " UTC" is appended if
    `zone` is UTC.
    """
    at = _datetime(when).astimezone(zone)
    today = from_at(now).astimezone(zone)
    day = "" if at.date() == today.date() else f"{at:%Y-%m-%d} "
    return f"{day}{at:%H:%M}{' UTC' if zone is UTC else ''}"


def parse_past_time(text: str | float | None, now: int, *, name: str) -> int | None:
    """Parse a duration before now ("2h") or an ISO 8601 time into microseconds since the epoch. Raises UsageError.

    A time without a zone is in this host's time zone.
    """
    if text is None:
        return None
    parsed = _iso(text) if isinstance(text, str) else None
    if parsed:
        return to_at(parsed, name=name)
    try:
        return now - to_us(text, name=name)
    except UsageError:
        hint = 'Write how long ago, such as "2h", or a time like 2030-12-31T18:00'
        raise UsageError(f"{name}: {text!r} is not a time. {hint}.") from None


def parse_due_time(text: str | float, now: int, *, name: str) -> int | None:
    """Parse a due time: a duration from now ("2h"), an ISO 8601 time, or "now", which returns None.

    Raises UsageError.
    """
    if text == "now":
        return None
    parsed = _iso(text) if isinstance(text, str) else None
    try:
        return now + to_us(text, name=name) if parsed is None else to_at(parsed, name=name)
    except UsageError:
        hint = 'Write "now", a duration from now such as "2h", or a time like 2030-12-31T18:00'
        raise UsageError(f"{name}: {text!r} is not a time at which a job can run. {hint}.") from None


def parse_iso_time(text: str, *, name: str) -> datetime:
    """Parse an ISO 8601 time. A time without a zone is in this host's time zone. Raises UsageError."""
    parsed = _iso(text)
    if parsed is None:
        raise UsageError(f"{name}: {text!r} is not a time. Write it like 2030-12-31T18:00 or 2030-12-31T18:00:00Z.")
    return parsed


def _iso(text: str) -> datetime | None:
    parsed = iso_date(text)
    return parsed if isinstance(parsed, datetime) else None
