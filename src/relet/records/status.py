"""Records for the overall status, its problems, and the findings of `relet doctor`."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from relet.records.alerts import Silence
from relet.records.breakers import BreakerStatus
from relet.records.queues import QueueInfo
from relet.records.record import Record, RedactedText
from relet.records.workers import WorkerInfo
from relet.rules.monitoring.alerts import Severity


class ProblemInfo(Record, frozen=True):
    """A problem that needs an operator's attention."""

    what: RedactedText
    next: str
    """The command or the advice that fixes the problem."""
    key: str = ""
    """An identifier that stays the same for as long as the problem lasts, such as "breaker_open:stripe"."""
    kind: str = ""
    """The kind of problem, such as "breaker_open"."""
    severity: Severity = "warning"
    since: datetime | None = None
    """The time at which the problem began. For a failed node, this is the last time at which it was seen healthy."""
    page: str = ""
    """The dashboard page with the details, relative to the overview."""
    effects: tuple[RedactedText, ...] = ()
    """The other problems that this one causes. They are not listed separately."""
    alert: Severity | None = None
    """The severity of the problem's alert. None if the problem is silenced, or has done no harm so far."""
    silence: Silence | None = None
    """The silence that keeps this problem from raising alerts, if any."""


class ScheduleCounts(Record, frozen=True):
    """Counts of periodic tasks, both those declared in code and those added at run time.

    A task that is both disabled and paused counts only as disabled.
    """

    total: int
    disabled: int
    paused: int
    waiting: int
    """The number of scheduled tasks that are due but still waiting for their dependencies."""


class Status(Record, frozen=True):
    """An overview of the jobs, queues, workers and problems.

    The field `breakers` lists only the circuit breakers that are holding work back, usually after repeated failures.
    Such a breaker either blocks all the work that it guards (it is open), or lets only a few trial runs through (it is
    half-open).
    """

    url: str
    now: datetime
    counts: dict[str, int]
    """The number of jobs in each state. Counting stops at a cap, so a large number may be a lower bound."""
    queues: list[QueueInfo]
    workers: list[WorkerInfo]
    breakers: list[BreakerStatus]
    schedules: ScheduleCounts
    problems: list[ProblemInfo]
    """The problems, the most serious first."""


class Finding(Record, frozen=True):
    """The result of one check of `relet doctor`."""

    check: str
    level: str
    """The severity: "ok", "note", "warning" or "bad". By default, only "bad" makes the command exit with status 6."""
    found: RedactedText
    next: str
    """The suggested next step."""
    problem: str = ""
    """The id of this finding in the problems that `relet status` lists. Empty if only `relet doctor` reports it."""
    since: datetime | None = None
    """The time at which the problem that this finding reports began."""


class Checkup(Record, frozen=True):
    """The results of all checks of `relet doctor`."""

    findings: list[Finding]
    url: str
    healthy: bool
    """True if no finding has the level "bad"."""


class Who(Record, frozen=True):
    """The identity of the caller: its name, role and scopes."""

    name: str
    role: str
    scopes: list[str]


class TaskInfo(Record, frozen=True):
    """One of the tasks that your app declares, as the HTTP API lists it."""

    name: str
    queue: str
    signature: str
    remote: bool = False
    """Whether the task is run by remote workers, which connect over HTTP."""
    args_schema: dict[str, Any] | None = None
    """The JSON Schema of the task's arguments."""
    result_schema: dict[str, Any] | None = None
