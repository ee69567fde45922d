"""The queries that exist only for the list of problems, which `relet.operations.problems` builds."""

from __future__ import annotations

from enum import StrEnum, auto
from typing import NamedTuple, Protocol

from relet.store.port.metrics import HealthRow
from relet.store.port.rows import ScheduleRow

MAX_STUCK_JOBS = 1_000
"""The maximum number of stuck jobs to load. It applies separately to each reason for being stuck."""


class StuckReason(StrEnum):
    """A reason why a job makes no progress. Each reason has a matching SQL query, such as `stuck_dead_parent`."""

    FAILED_UNDO = auto()
    HELD_FLOW = auto()
    DEAD_PARENT = auto()
    UNDECLARED_LIMIT = auto()
    PAUSED_LIMIT = auto()
    EVENT_WAIT = auto()


class StuckJobs(NamedTuple):
    """A group of jobs that are stuck for the same reason. They have the same task, or wait for the same limit."""

    name: str
    """The name of the task that these stuck jobs belong to, or of the concurrency or rate limit that they wait for."""
    jobs: int
    oldest_id: bytes
    since_at: int


class ProblemFacts(NamedTuple):
    """The data from which operational problems are detected, such as stuck jobs and failing queues.

    It includes only what no other query returns cheaply.
    """

    worker_seen_at: int | None
    """The time of the last sign of life from any worker, or None if no worker has ever run."""
    oldest_dead_at: int | None
    store_created_at: int
    nodes_healthy_at: int | None
    """The time at which the PostgreSQL servers were last found healthy.

    If they have never been healthy, this is the time of their first check. None if they have never been checked.
    """
    stuck: dict[StuckReason, list[StuckJobs]]
    failing: dict[str, HealthRow]
    """The queues and workers with too many failed runs, by `queue:NAME` or `worker:NAME`."""
    schedules: list[ScheduleRow]
    """The schedules that have not been stopped by an operator. They are loaded without their unfinished jobs."""
    code_waits: list[StuckJobs]
    """The jobs that wait for a worker with newer code, by task."""


class ProblemInsights(Protocol):
    """The read-only queries for the list of problems."""

    def problem_facts(self, cap: int, schedules: int) -> ProblemFacts:
        """Read the data that Relet needs to list problems for operators, such as stuck jobs and failing queues.

        - `cap`: the maximum number of stuck jobs of each kind to examine.
        - `schedules`: the maximum number of schedules to return. Failing schedules come first, then those due soonest.
        """
        ...

    def failing_queues(self) -> set[str]:
        """Return the names of the queues with too many failed runs."""
        ...
