"""For how much of the time each queue had a worker that could work."""

from __future__ import annotations

from datetime import datetime
from typing import ClassVar

from relet.job.moment import from_at
from relet.job.uptime import OBJECTIVE, Uptime
from relet.records.record import Record
from relet.records.shown import Said
from relet.runtime.clock import SECOND


class Span(Record, frozen=True):
    """The uptime over the last day, week or 30 days."""

    known_as: ClassVar[str] = "SpanOut"

    part: float | None
    """The share of the observed time in which there was a worker, from 0 to 1."""
    down_seconds: float
    left_seconds: float
    """The downtime that the objective still allows; negative if it is missed."""
    since: datetime | None
    """The start of the period, or of the observation if that is later."""
    paused_seconds: float
    """How long the queue was paused. That does not count as downtime."""

    @classmethod
    def of(cls, found: Uptime) -> Span:
        """The record of what was found."""
        left, paused = found.left_us / SECOND, found.paused_us / SECOND
        return cls(found.part, found.down_us / SECOND, left, from_at(found.since_at), paused)


class Spans(Record, frozen=True):
    """All queues together: a time counts as down when one of them was."""

    known_as: ClassVar[str] = "SpansOut"

    day: Span
    week: Span
    month: Span


class QueueUptime(Record, frozen=True):
    """A queue, and for how much of the time it had a worker that could work."""

    known_as: ClassVar[str] = "QueueUptimeOut"

    name: str
    served: bool
    """Whether the queue has such a worker now."""
    because: Said
    """Why it has none, or had none the last time."""
    down_at: datetime | None
    """Since when that is so, or when it last began. None: not within the month."""
    day: Span
    week: Span
    month: Span
    down: bool
    """Whether the lack of a worker counts as downtime: the queue is not paused, and had work."""


class Uptimes(Record, frozen=True):
    """The measured uptime of the queues."""

    known_as: ClassVar[str] = "UptimeOut"

    together: Spans | None
    """All queues together; None if nothing has been measured yet."""
    queues: list[QueueUptime]
    """By name."""
    objective: float = OBJECTIVE
    """The target, in percent of the time."""
