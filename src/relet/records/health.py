"""How healthy queues and workers are, and how many workers there should be."""

from __future__ import annotations

from datetime import datetime
from typing import ClassVar

from relet.records.record import Record
from relet.records.shown import Said


class QueueHealth(Record, frozen=True):
    """A queue and its health. Counts of jobs stop at 100,000: that figure means "or more"."""

    known_as: ClassVar[str] = "QueueHealthOut"

    name: str
    healthy: bool
    because: Said
    """Why it is unhealthy."""
    since: datetime | None
    """When its health last changed; None if it never did."""
    ready: int
    running: int
    succeeded: int
    """Successful runs within `health_window`."""
    failed: int
    """Failed runs within `health_window`, not counting `Reject` and `RetryLater`."""
    failure_rate: float
    """Within the window: 0 to 1."""
    total_succeeded: int
    """Successful runs of all time."""
    total_failed: int
    """Failed runs of all time; a retried job may count several times."""
    total_dead: int
    """Jobs that have ended in the dead letters."""


class WorkerHealth(Record, frozen=True):
    """A live worker and its health."""

    known_as: ClassVar[str] = "WorkerHealthOut"

    name: str
    healthy: bool
    because: Said
    since: datetime | None
    running: int
    slots: int
    total_succeeded: int
    """Since its start."""
    total_failed: int


class Health(Record, frozen=True):
    """How healthy everything is."""

    known_as: ClassVar[str] = "HealthOut"

    healthy: bool
    """All queues and live workers are, and a worker has looked within the last minute."""
    because: Said
    since: datetime | None
    looked_at: datetime | None
    """When a worker has looked last."""
    uptime_day: float | None
    """For which part of the last day each queue had a worker that could work, 0 to 1: see `uptime`."""
    uptime_month: float | None
    """The same of 30 days."""
    queues: tuple[QueueHealth, ...]
    workers: tuple[WorkerHealth, ...]
    uptime_since: datetime | None = None
    """From when on the last day counts: not before somebody has looked."""


class ScaleHint(Record, frozen=True):
    """How many workers a queue needs."""

    known_as: ClassVar[str] = "ScaleOut"

    queue: str | None
    """Null for all queues together."""
    wanted: int
    """How many workers are needed to start the ready jobs in time."""
    workers: int
    """How many workers there are."""
    slots: int
    """The slots of each worker."""
    ready: int
    """Jobs that only wait for a free slot. Those that a pause or a limit holds back are not among them."""
    running: int
    oldest_seconds: float
    """How long the oldest of the ready ones has been ready."""
    run_seconds: float
    """How long a run took lately, on average; 0: none has ended."""
