"""Records for a named concurrency or rate limit, and for its usage per key."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import msgspec

from relet.formats.moment import from_at_or_none
from relet.records.record import Record, RedactedText
from relet.rules.limits.limits import FOREVER, format_rates
from relet.store.port.rows import GateRow, LimitRow


class KeyInfo(Record, frozen=True):
    """How much of a concurrency or rate limit is in use for one key, such as one customer.

    For example, a limit with `per="{customer_id}"` applies to each customer separately, and has one of these records
    for each customer id.
    """

    key: RedactedText
    """The value, such as a customer id, for which the limit is counted separately. Empty if all jobs count together."""
    passed: int
    """The number of jobs that this limit has allowed to start, and that are now running or waiting for a worker."""
    waiting: int
    """The number of jobs that are waiting for the limit to let them through."""
    used: tuple[int, ...] = msgspec.field(name="rate_used")
    """The amount used in the current time window, for each of the limit's rates. With "50/min", 3 means 3 of the 50."""
    opens_at: datetime | None
    """If the limit is paused or its rate is used up, the time at which it will allow the next job to start."""
    paused: bool
    """Whether the limit is paused, either for this key (such as one customer) or entirely."""
    paused_until: datetime | None
    """When the limit's pause ends. None if there is no pause, or if the pause has no end time."""
    pause_reason: RedactedText | None = None
    used_of: dict[str, int] = msgspec.field(name="used", default_factory=dict[str, int])
    """The current usage of each rate of this limit, keyed by rate, for example `{"50/min": 3}`."""
    concurrency: int | None = None
    """How many jobs with this key may run at once, according to its plan or else the limit."""
    rate: str | None = None
    """How often jobs with this key may start, according to its plan or else the limit."""
    plan: str | None = None
    """The values that were set for this key alone, such as "5 at once, 600/min". None if it has none."""

    @classmethod
    def of(cls, row: GateRow, now: int) -> KeyInfo:
        """Build the record from a store row."""
        used_of = {str(rate): used for rate, used in zip(row.rule.rates, row.used, strict=True)}
        return cls._from(
            row,
            opens_at=_finite_time(row.opens_at),
            used_of=used_of,
            concurrency=row.rule.concurrency,
            rate=format_rates(row.rule.rates) or None,
            plan=None if row.plan is None else str(row.plan),
            **_pause_fields(row, now),
        )


class LimitInfo(Record, frozen=True):
    """A named concurrency or rate limit that applies to jobs across queues.

    A limit can apply separately to each customer id or other key, and `keys` is the number of such keys. To keep the
    query fast, the fields `keys`, `passed` and `waiting` count only up to 10,000, which then means "10,000 or more".
    """

    name: str
    rule: str
    """The limit as readable text, such as "10 at once, 100/min". Empty if it limits nothing."""
    concurrency: int | None
    rate: str | None
    paused: bool
    paused_until: datetime | None
    """The end of the pause. None if the limit is not paused, or is paused indefinitely."""
    origin: str
    """The source of the limit's last change: "code" (the app's declaration) or "person" (an operator).

    Empty if jobs use this limit, but no worker has saved its definition yet.
    """
    changed_by: RedactedText
    changed_at: datetime
    keys: int
    passed: int
    """The number of jobs that this limit has allowed to start, and that are now running or waiting for a worker."""
    waiting: int
    """The number of jobs that are waiting for the limit to let them through."""
    pause_reason: RedactedText | None = None
    plans: int = 0
    """The number of keys that have their own concurrency or rate, counted up to 10,000."""

    @classmethod
    def of(cls, row: LimitRow, now: int) -> LimitInfo:
        """Build the record from a store row."""
        rate = format_rates(row.rule.rates) or None
        return cls._from(
            row, rule=str(row.rule), concurrency=row.rule.concurrency, rate=rate, **_pause_fields(row, now)
        )


def _pause_fields(row: GateRow | LimitRow, now: int) -> dict[str, Any]:
    """Return the record fields that describe the current pause. An expired pause counts as no pause."""
    if row.paused_until is None or row.paused_until <= now:
        return {"paused": False, "paused_until": None, "pause_reason": None}
    return {"paused": True, "paused_until": _finite_time(row.paused_until), "pause_reason": row.pause_reason}


def _finite_time(at: int | None) -> datetime | None:
    return None if at is None or at >= FOREVER else from_at_or_none(at)
