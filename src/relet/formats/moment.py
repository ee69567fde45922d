"""Convert between the aware datetimes of the public API and Relet's internal microseconds since the Unix epoch."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta

from relet.errors import UsageError
from relet.formats.duration import Duration, to_us
from relet.formats.field_errors import invalid_value

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
_ASCTIME = re.compile(r"[A-Za-z]{3} [A-Za-z]{3} +\d\d? \d\d:\d\d:\d\d \d{4}")
"""Matches the obsolete asctime form of an HTTP date, such as "Sun Nov 6 08:49:37 1994", which is in UTC.

The HTTP standard still requires recipients to accept this form.
"""

LAST_AT = (datetime.max.replace(tzinfo=UTC) - _EPOCH) // _MICROSECOND
"""The last microsecond of the year 9999, which is the latest time that a datetime can represent."""


def to_at(when: datetime, *, name: str) -> int:
    """Convert `when` to microseconds since the Unix epoch (UTC), exactly.

    `name` identifies the value in error messages. Raises `UsageError` for a datetime without a time zone, or one before
    1970 or after 9999 (UTC).
    """
    if not isinstance(when, datetime):  # pyright: ignore[reportUnnecessaryIsInstance]  callers may not use a type checker
        raise UsageError(f"{name}: expected a datetime with a time zone, got {type(when).__name__}. {_ADVICE}")
    if when.utcoffset() is None:
        raise invalid_value(name, f"{when.isoformat()} has no time zone, so it is not a point in time. {_ADVICE}")
    at = (when - _EPOCH) // _MICROSECOND
    if not 0 <= at <= LAST_AT:
        raise invalid_value(name, f"{when.isoformat()} is outside of the years 1970 to 9999 (UTC).")
    return at


def from_at(at: int) -> datetime:
    """Convert microseconds since the Unix epoch to a UTC datetime. Raises `UsageError` outside of 1970 to 9999."""
    if not 0 <= at <= LAST_AT:
        raise UsageError(
            f"The timestamp {at} (in microseconds) cannot be converted to a date, because it is outside of the years "
            "1970 to 9999 (UTC)."
        )
    return _EPOCH + timedelta(microseconds=at)


def from_at_or_none(at: int | None) -> datetime | None:
    """Convert an optional timestamp to a UTC datetime, passing None through."""
    return None if at is None else from_at(at)


def time_text(at: int) -> str:
    """Format a timestamp as ISO 8601 in UTC, as it appears in JSON."""
    return from_at(at).isoformat().replace("+00:00", "Z")


def span_or_at(when: datetime | Duration, *, name: str) -> tuple[int, int | None]:
    """Parse a relative or absolute time. Return `(microseconds, None)` for a duration, or `(0, timestamp)` for a date.

    `when` is a duration, a datetime, ISO 8601 text, or an HTTP date as in a Retry-After header. Raises `UsageError`.
    """
    moment = iso_date(http_date(when)) if isinstance(when, str) else when
    if isinstance(moment, datetime):
        return 0, to_at(moment, name=name)
    return to_us(moment, name=name), None


def end_of_wait(when: datetime | Duration, *, name: str) -> tuple[int, int | None]:
    """Parse the end of a wait. Return `(microseconds, None)` for a duration, or `(0, timestamp)` for a date.

    Unlike `span_or_at`, this treats a negative duration as zero.
    """
    seconds = when.total_seconds() if isinstance(when, timedelta) else when
    return (0, None) if isinstance(seconds, (int, float)) and seconds < 0 else span_or_at(when, name=name)


def ends_at(when: datetime | Duration, now: int, *, name: str) -> int:
    """Convert a duration from `now`, or an absolute time, to a timestamp. Accepts the same forms as `span_or_at`."""
    span_us, at = span_or_at(when, name=name)
    return now + span_us if at is None else at


def iso_date(text: datetime | str) -> datetime | str:
    """Parse ISO 8601 text, assuming this host's time zone if it has none. Return any other value unchanged."""
    if isinstance(text, datetime) or "-" not in text.lstrip("-"):
        return text
    try:
        return datetime.fromisoformat(text).astimezone()
    except (ValueError, OverflowError):
        return text


def http_date(text: str) -> datetime | str:
    """Parse an HTTP date (RFC 9110, 5.6.7: "Sun, 06 Nov 1994 08:49:37 GMT"). Return any other text unchanged."""
    if not text.rstrip().endswith("GMT") and not _ASCTIME.fullmatch(text.strip()):
        return text
    from email.utils import parsedate_to_datetime

    try:
        moment = parsedate_to_datetime(text)
    except (ValueError, OverflowError):
        return text
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)


_ADVICE = "Use datetime.now(UTC), or when.astimezone() for a time in this host's time zone."
