"""How it stands, what needs a person, and what a checkup has found."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from relet.records.breakers import BreakerStatus
from relet.records.queues import QueueInfo
from relet.records.record import Record
from relet.records.shown import Said
from relet.records.workers import WorkerInfo


class ProblemInfo(Record, frozen=True):
    """Something that needs a person."""

    what: Said
    next: str
    """The command that mends it."""


class ScheduleCounts(Record, frozen=True):
    """Routines and schedules together. Those that are disabled do not count as paused."""

    total: int
    disabled: int
    paused: int
    waiting: int
    """Due, and waiting for what they depend on."""


class Status(Record, frozen=True):
    """An overview of the store. It lists only the circuit breakers that are not closed."""

    url: str
    now: datetime
    counts: dict[str, int]
    """Jobs by state, as far as they are counted."""
    queues: list[QueueInfo]
    workers: list[WorkerInfo]
    breakers: list[BreakerStatus]
    schedules: ScheduleCounts
    problems: list[ProblemInfo]


class Finding(Record, frozen=True):
    """What one check has found."""

    check: str
    level: str
    """ "ok", "note", "warning" or "bad"; only "bad" makes the exit status 6."""
    found: Said
    next: str
    """What to do."""


class Checkup(Record, frozen=True):
    """All that was looked at."""

    findings: list[Finding]
    url: str
    healthy: bool
    """No finding is "bad"."""


class Who(Record, frozen=True):
    """Who makes this request."""

    name: str
    role: str
    scopes: list[str]


class TaskInfo(Record, frozen=True):
    """A task that the app around this server declares."""

    name: str
    queue: str
    signature: str
    remote: bool = False
    """Whether workers run it over HTTP."""
    args_schema: dict[str, Any] | None = None
    """The JSON Schema of its arguments."""
    result_schema: dict[str, Any] | None = None
