"""The queries that exist only for the list of problems, which `relet.operations.problems` builds."""

from __future__ import annotations

from enum import StrEnum, auto
from typing import NamedTuple, Protocol

from relet.store.port.metrics import HealthRow
from relet.store.port.rows import ScheduleRow

MAX_STUCK_JOBS = 1_000
"""The number of stuck jobs that are read for each reason."""


class StuckReason(StrEnum):
    """A reason why a job makes no progress. Each has a SQL statement, whose name is `stuck_` and the value."""

    FAILED_UNDO = auto()
    HELD_FLOW = auto()
    DEAD_PARENT = auto()
    UNDECLARED_LIMIT = auto()
    PAUSED_LIMIT = auto()
    EVENT_WAIT = auto()


class StuckJobs(NamedTuple):
    """The jobs of one task, or at one limit, that are stuck for the same reason."""

    name: str
    """The name of the task or the limit."""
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
    """When the hosts of a PostgreSQL URL were last found healthy, or else first checked. None if they never were."""
    stuck: dict[StuckReason, list[StuckJobs]]
    failing: dict[str, HealthRow]
    """The queues and workers with too many failed runs, by `queue:NAME` or `worker:NAME`."""
    schedules: list[ScheduleRow]
    """The schedules that no operator has stopped. Their lists of unfinished runs are not filled in."""


class ProblemInsights(Protocol):
    """The read-only queries for the list of problems."""

    def problem_facts(self, cap: int, schedules: int) -> ProblemFacts:
        """Read the data that Relet needs to list problems for operators, such as stuck jobs and failing queues.

        `cap` is the most jobs to examine for each reason why a job can be stuck. `schedules` is the most periodic tasks
        to return. Failing ones come first, and then the ones that are due soonest.
        """
        ...

    def failing_queues(self) -> set[str]:
        """Return the names of the queues with too many failed runs."""
        ...
