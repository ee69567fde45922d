"""Units of time in microseconds, in which Relet's clocks and stores count."""

from datetime import UTC, datetime, timedelta

MS = 1_000
SECOND = 1_000 * MS
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
DAY = 24 * HOUR


def as_datetime(at: int) -> datetime:
    """Convert a clock's time, in microseconds since 1970, to a datetime in UTC."""
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=at)
