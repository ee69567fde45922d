"""Records for a queue and for its tenants."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from relet.formats.duration import exact_us
from relet.formats.moment import from_at_or_none
from relet.records.output import RedactedText
from relet.records.record import Record
from relet.rules.limits.limits import QueueLimit, format_rates
from relet.store.port.rows import QueueRow, ShareRow

CAP = 100_000
"""The number of jobs at which counting stops."""


class QueueInfo(Record, frozen=True):
    """One queue with its job counts and settings. Counts stop at 100,000, which means "100,000 or more"."""

    name: str
    ready: int
    running: int
    scheduled: int
    dead: int
    oldest_ready_at: datetime | None
    paused_at: datetime | None
    paused_by: RedactedText | None
    pause_reason: RedactedText | None
    paused_until: datetime | None
    """The end of the pause. None if the queue is not paused, or is paused indefinitely."""
    closed_at: datetime | None
    closed_by: RedactedText | None
    close_reason: RedactedText | None
    concurrency: int | None = None
    """The maximum number of jobs that may run at once across all workers."""
    per_worker: int | None = None
    """The maximum number of jobs that may run at once in each worker."""
    rate: str | None = None
    """The limit on job starts, such as "50/min"."""
    rate_used: tuple[int, ...] = ()
    """For each of the queue's rate limits, such as "50/min", the number of jobs that started within its current time
    window.
    """
    next_start_at: datetime | None = None
    """The time at which the next job may start, if the rate limit currently allows none."""
    limited_by: RedactedText | None = None
    """The user or program that set the queue's limits."""
    state: str = "open"
    """The state: "open", "paused" (no jobs start) or "closed" (new jobs are rejected)."""
    waiting: int = 0
    """The number of jobs that are waiting for other jobs or for a shared limit."""
    limit: str | None = None
    """The queue's limits as readable text, such as "5 at once, 50/min, 2 per worker"."""
    limit_use: str | None = None
    """The current usage of the queue's limits, as readable text."""
    concurrency_used: int = 0
    """The number of running jobs or calls that count against the queue's limits."""
    counts: str = "jobs"
    """What the queue's limits count: "jobs", or the "calls" of chunk tasks."""
    max_wait: str | None = None
    """How long a ready job may wait before that is critical, such as "1m"."""

    @classmethod
    def of(cls, row: QueueRow) -> QueueInfo:
        """Build the record from a store row."""
        return cls._from(
            row,
            paused_until=from_at_or_none(row.resume_at),
            state="paused" if row.paused_at is not None else "closed" if row.closed_at is not None else "open",
            counts="calls" if row.counts_calls else "jobs",
            max_wait=exact_us(row.max_wait_us) if row.max_wait_us else None,
            **_limit_fields(row.limit),
        )


class ShareInfo(Record, frozen=True):
    """The weight of one tenant, such as a customer or team, in a queue. The higher a tenant's weight, the more of its
    jobs start compared with those of other tenants. The task option `fair_by="{customer_id}"`, for example, makes each
    customer id a tenant.

    A queue lists each tenant that has jobs in it, or had some recently. It also lists each tenant whose weight you have
    set, even without jobs.
    """

    tenant: RedactedText
    """The tenant's name, from the jobs' `fair_by` option. It is "" for jobs without a tenant."""
    weight: int
    """The size of the tenant's share. A tenant of weight 3 starts three jobs for each job of a tenant of weight 1."""
    ready: int
    oldest_ready_at: datetime | None
    queue: str = ""

    @classmethod
    def of(cls, row: ShareRow, queue: str = "") -> ShareInfo:
        """Build the record from a store row."""
        return cls._from(row, queue=queue)


def _limit_fields(limit: QueueLimit | None) -> dict[str, Any]:
    if limit is None:
        return {}
    return {
        "concurrency": limit.rule.concurrency,
        "per_worker": limit.rule.per_worker,
        "rate": format_rates(limit.rule.rates) or None,
        "concurrency_used": limit.running,
        "rate_used": limit.used,
        "next_start_at": from_at_or_none(limit.next_at),
        "limited_by": limit.changed_by,
        "limit": str(limit.rule),
        "limit_use": limit.in_use,
    }
