"""Records for the health of queues and workers, the uptime of queues, and the number of workers needed."""

from __future__ import annotations

from datetime import datetime

from relet.formats.moment import from_at
from relet.records.record import Record, RedactedText
from relet.rules.monitoring.uptime import OBJECTIVE, Uptime
from relet.runtime.clock import SECOND


class QueueHealth(Record, frozen=True):
    """The health of one queue. Job counts stop at 100,000, which means "100,000 or more"."""

    name: str
    healthy: bool
    because: RedactedText
    """The reason why the queue is unhealthy."""
    since: datetime | None
    """The time at which the queue's health last changed, or None if it never has."""
    ready: int
    running: int
    succeeded: int
    """The number of successful runs in the recent period set by `health_window`."""
    failed: int
    """The number of failed runs within `health_window`. Runs that raised `Reject` or `RetryLater` do not count."""
    failure_rate: float
    """The fraction of runs that failed within `health_window`, from 0 to 1."""
    total_succeeded: int
    """The all-time number of successful runs."""
    total_failed: int
    """The all-time number of failed runs. A retried job may count several times."""
    total_dead: int
    """The all-time number of jobs that became dead letters."""


class WorkerHealth(Record, frozen=True):
    """The health of one live worker."""

    name: str
    healthy: bool
    because: RedactedText
    since: datetime | None
    running: int
    slots: int
    total_succeeded: int
    """The number of successful runs since the worker started."""
    total_failed: int


class Health(Record, frozen=True):
    """The overall health of all queues and workers."""

    healthy: bool
    """Whether all queues and live workers are healthy, and a worker has run the health check within the last minute."""
    because: RedactedText
    since: datetime | None
    looked_at: datetime | None
    """The time at which a worker last ran the health check."""
    uptime_day: float | None
    """The fraction of the last day, from 0 to 1, in which every queue had a functioning worker. See `relet uptime`."""
    uptime_month: float | None
    """The fraction of the last 30 days in which every queue had a functioning worker."""
    queues: tuple[QueueHealth, ...]
    workers: tuple[WorkerHealth, ...]
    uptime_since: datetime | None = None
    """The start of the period that `uptime_day` covers. It is never earlier than the first health check."""


class ScaleHint(Record, frozen=True):
    """An estimate of the number of workers that a queue needs."""

    queue: str | None
    """The queue's name, or null for all queues together."""
    wanted: int
    """The number of workers needed to start the ready jobs in time."""
    workers: int
    """The current number of workers."""
    slots: int
    """The number of jobs that each worker runs at once."""
    ready: int
    """The number of jobs that only wait for a free worker. Jobs that a pause or a limit blocks do not count."""
    running: int
    oldest_seconds: float
    """The time for which the oldest ready job has been waiting."""
    run_seconds: float
    """The mean duration of recent runs, or 0 if none has finished."""
    has_due_work: bool = False
    """Whether a delayed job, a retry, a schedule or a flow is due. Only a worker can make it ready, so one is wanted."""


class Span(Record, frozen=True):
    """The uptime over the last day, week or 30 days."""

    part: float | None
    """The fraction of the monitored time, from 0 to 1, in which a functioning worker was available."""
    down_seconds: float
    left_seconds: float
    """How much more downtime this period may have before the uptime target is missed. Negative if it was missed."""
    since: datetime | None
    """The start of the period, or the time at which uptime monitoring began if that is later."""
    paused_seconds: float
    """The time for which the queue was deliberately paused, which does not count as downtime.

    A pause is deliberate if it was given a reason or an end time.
    """

    @classmethod
    def of(cls, uptime: Uptime) -> Span:
        """Build the record from a calculated uptime."""
        left = uptime.left_us / SECOND
        paused = uptime.paused_us / SECOND
        return cls(uptime.part, uptime.down_us / SECOND, left, from_at(uptime.since_at), paused)


class Spans(Record, frozen=True):
    """For how much of the last day, week and month all queues had a functioning worker at the same time."""

    day: Span
    week: Span
    month: Span


class QueueUptime(Record, frozen=True):
    """The uptime of one queue: the share of time in which it had a functioning worker."""

    name: str
    served: bool
    """Whether the queue has a functioning worker now."""
    because: RedactedText
    """Why the queue has no functioning worker. If the queue has one now, this is the reason for its last outage."""
    down_at: datetime | None
    """The time at which the queue's current or most recent downtime began. None if it had none in the last 30 days."""
    day: Span
    week: Span
    month: Span
    down: bool
    """Whether the queue has no functioning worker now, and this counts as downtime.

    Two cases do not count. One is a pause that was given a reason or an end time. The other is a clean shutdown of the
    workers while no jobs are waiting.
    """


class Uptimes(Record, frozen=True):
    """The measured uptime of the queues."""

    together: Spans | None
    """The uptime of all queues together, or None if nothing has been measured yet."""
    queues: list[QueueUptime]
    """The uptime of each queue, ordered by name."""
    objective: float = OBJECTIVE
    """The uptime target, in percent."""
