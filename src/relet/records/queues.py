"""Records for a queue and for its tenants."""

from __future__ import annotations

from datetime import datetime
from typing import Any
from urllib.parse import quote

from relet.formats.duration import exact_us
from relet.formats.moment import from_at_or_none
from relet.records.record import Record, RedactedText
from relet.rules.limits.limits import QueueLimit, format_rates
from relet.store.port.rows import HeldBy, HeldRow, QueueRow, ShareRow

CAP = 100_000
"""The number of jobs at which counting stops."""


_HOLDERS: dict[HeldBy, tuple[str, str]] = {
    "shared_limit": ("limit {name}", "/limits/{name}"),
    "keyed_limit": ("keys of limit {name}", "/limits/{name}"),
    "order_key": ("order keys", "/lines"),
    "schedule": ("other schedules", "/routines"),
    "queue_pause": ("the queue's pause", "/queues/{queue}"),
    "queue_limit": ("the queue's limit", "/queues/{queue}"),
    "breaker": ("breaker {name}", "/limits"),
    "customer": ("paused or throttled customers", "/customers"),
}
"""The text and the dashboard page for each cause."""


class HeldJobs(Record, frozen=True):
    """The jobs of one queue that are due, but that one cause holds back. More workers would not start them.

    The queue also counts each of these jobs as waiting, scheduled or ready.
    """

    cause: HeldBy
    """What holds the jobs. A "shared_limit" is a `Limit` without `per=`, and a "keyed_limit" is one with it. The cause
    "schedule" is the option `blocks`, and "customer" is a pause or a throttle of customers.
    """
    name: RedactedText
    """The name of the limit or the circuit breaker. It is empty for the other causes."""
    jobs: int
    since: datetime
    """Since when the oldest of these jobs has been held."""
    task: str
    """The task of the oldest job. It is empty if the cause holds the whole queue."""
    paused: bool
    """Whether the limit, or the oldest job's key of it, is paused."""
    held_by: RedactedText
    """The cause as readable text, such as "limit stripe"."""
    page: str
    """The dashboard page that shows the cause."""

    @classmethod
    def of(cls, row: HeldRow, queue: str) -> HeldJobs:
        """Build the record from a store row."""
        text, page = _HOLDERS[row.cause]
        pause = " (the oldest job's key is paused)" if row.cause == "keyed_limit" else " (paused)"
        return cls._from(
            row,
            held_by=text.format(name=row.name) + (pause if row.paused else ""),
            page=page.format(name=quote(row.name, safe=""), queue=quote(queue, safe="")),
        )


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
    """For each of the queue's rate limits, such as "50/min", the number of jobs that started in its current window."""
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
    """How long a job may be ready, or wait for a shared limit, before that is critical, such as "1m"."""
    held_jobs: int = 0
    """The number of jobs that are due, but that a limit, an order key, a pause or a circuit breaker holds back."""
    held: tuple[HeldJobs, ...] = ()
    """These jobs by cause. The longest wait comes first."""

    @classmethod
    def of(cls, row: QueueRow) -> QueueInfo:
        """Build the record from a store row."""
        return cls._from(
            row,
            paused_until=from_at_or_none(row.resume_at),
            state="paused" if row.paused_at is not None else "closed" if row.closed_at is not None else "open",
            counts="calls" if row.counts_calls else "jobs",
            max_wait=exact_us(row.max_wait_us) if row.max_wait_us else None,
            held_jobs=min(CAP, sum(held.jobs for held in row.held)),
            held=tuple(HeldJobs.of(held, row.name) for held in row.held),
            **_limit_fields(row.limit),
        )


class ShareInfo(Record, frozen=True):
    """The weight of one tenant, such as a customer or team, in a queue.

    The higher a tenant's weight, the more of its jobs start compared with those of other tenants. The task option
    `customer="{customer_id}"`, for example, makes each customer id a tenant.

    A queue lists each tenant that has jobs in it, or had some recently. It also lists each tenant whose weight you have
    set, even without jobs.
    """

    tenant: RedactedText
    """The tenant's name, from the jobs' option `customer`. It is "" for jobs without a tenant."""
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
