"""Store methods and queries for metrics: run statistics, event counts, queue depths and health.

The rules for all store methods are in `store.py`.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

import msgspec

from relet.formats.duration import format_us
from relet.rules.monitoring.health import UNSEEN_US, HealthState, HealthTally, Rules
from relet.rules.monitoring.run_stats import RunCounters
from relet.rules.monitoring.uptime import NO_HEARTBEAT, Outage


class PendingStats(NamedTuple):
    """The run statistics and event counts that a process has collected since it last wrote them to the store."""

    rows: Mapping[tuple[str, str], Sequence[int]]
    """The run counters for each (queue, task), in the order of `relet.rules.monitoring.run_stats.COLUMNS`."""
    events: Mapping[str, int]
    """The number of events by event name."""

    def __bool__(self) -> bool:
        return bool(self.rows or self.events)


class RunStatsPoint(NamedTuple):
    """The run statistics of one time bucket."""

    at: int
    """The start time of the bucket."""
    figure: RunCounters


class RunStatsTotal(NamedTuple):
    """The total run statistics of one task in one queue."""

    queue: str
    task: str
    figure: RunCounters


class DepthRow(NamedTuple):
    """A per-minute sample of a queue's job counts. Counts are capped, so a very large queue may have more jobs."""

    at: int
    queue: str
    ready: int
    running: int
    scheduled: int
    waiting: int
    dead: int
    """The number of unresolved dead letters."""
    oldest_us: int
    """The time for which the oldest ready job had been ready."""


ALL = ""
"""The `subject` value under which the health of the whole system is stored, as opposed to one queue or worker."""


class HealthRow(msgspec.Struct, frozen=True):
    """The health of a queue, a worker or the whole system."""

    standing: HealthState
    since_at: int | None
    """The time of the last change of health, or None if it has never changed."""


class QueueHealthRow(msgspec.Struct, frozen=True):
    """A queue and its health."""

    name: str
    health: HealthRow
    ready: int
    running: int
    recent: HealthTally
    """The queue's successful and failed runs within the time window that the health rules consider."""
    ever: RunCounters


class WorkerHealthRow(msgspec.Struct, frozen=True):
    """A live worker and its health."""

    name: str
    health: HealthRow
    running: int
    slots: int
    ever: HealthTally
    """The worker's run counts since it started."""


class HealthReport(NamedTuple):
    """The health of the whole system, and of each queue and worker."""

    now: int
    looked_at: int | None
    """The time at which a worker last evaluated health, or None if no worker ever has."""
    overall: HealthRow
    queues: tuple[QueueHealthRow, ...]
    workers: tuple[WorkerHealthRow, ...]
    open_sessions: int = 0
    """The number of workers that are still registered in the store, including any that have died unnoticed."""

    @property
    def verdict(self) -> HealthState:
        """The overall health.

        If no worker has evaluated health for a minute, the system is reported as having no workers.
        """
        if self.looked_at is None:
            return HealthState(False, True, "no worker has ever run")
        unseen = self.now - self.looked_at
        if unseen > UNSEEN_US:
            ago = f"last seen {format_us(unseen)} ago"
            return HealthState(
                False, True, f"{NO_HEARTBEAT}; {ago}" if self.open_sessions else f"no worker is running; {ago}"
            )
        return self.overall.standing

    @property
    def since_at(self) -> int | None:
        """The time since which the overall health has had its current value."""
        unseen = self.looked_at is not None and self.now - self.looked_at > UNSEEN_US
        return self.looked_at if unseen else self.overall.since_at


class HealthChange(NamedTuple):
    """A change between healthy and unhealthy.

    `subject` is `queue:NAME`, `worker:NAME`, or empty for the whole system.
    """

    subject: str
    at: int
    healthy: bool
    because: str


class WatchedQueue(NamedTuple):
    """A queue and its outages, the periods in which no worker was able to run its jobs."""

    name: str
    since_at: int
    """The time at which monitoring of this queue began."""
    outages: tuple[Outage, ...]


class Downtime(NamedTuple):
    """A period in which a worker was alive but unable to work.

    `began_us` and `ended_us` specify how many microseconds ago it began and ended.
    """

    began_us: int
    ended_us: int
    because: str


class MetricsPort(Protocol):
    """Store methods through which workers write metrics.

    Unlike jobs, the last second of metrics may be lost in a crash.
    """

    def add_run_stats(self, news: PendingStats) -> None:
        """Add a process's latest job statistics and event counts to the stored totals. This is not idempotent."""
        ...

    def count_ends(self, limit: int) -> int:
        """Add the jobs that ended outside a worker, for example by cancellation, to the statistics.

        Each job is counted exactly once. Handles at most `limit` jobs, and returns their number.
        """
        ...

    def record_depths(self, every_us: int, cap: int = 100_000) -> bool:
        """Record how many jobs each queue has. Counting stops at `cap` jobs.

        Returns False and does nothing if the last count is less than `every_us` old. A large backlog is slow to count,
        so it is counted only once a minute. Large means at least `cap / 10` scheduled or waiting jobs.
        """
        ...

    def evaluate_health(self, rules: Rules) -> list[HealthChange]:
        """Evaluate the health of each queue and of the whole system from recent statistics, and return the changes."""
        ...

    def confirm_health(self, rules: Rules) -> bool:
        """Try a quick health check that takes one SQL statement. Return False if a full check is needed.

        If the system is healthy and idle, this marks the stored queue sizes and health status as up to date. A full
        check (`record_depths` and `evaluate_health`) is still needed at least once a minute.
        """
        ...

    def claim_node_check(self, every_us: int) -> bool:
        """Return whether the caller should check the health of the database servers now.

        Only one caller within `every_us` gets True, so that workers do not repeat each other's checks.
        """
        ...

    def record_node_health(self, *, is_degraded: bool) -> None:
        """Track when the database servers were last healthy, to show how long a problem has lasted.

        The current time is saved if the servers are healthy, or if this is the first check. It is read back as
        `ProblemFacts.nodes_healthy_at`.
        """
        ...

    def record_downtime(self, worker: str, downtimes: Sequence[Downtime]) -> None:
        """Record when this worker was alive but unable to run jobs, so that reports can explain why a queue stalled.

        Such a period counts as a queue's downtime if this was the queue's only worker, or if all workers were down at
        once.
        """
        ...

    def evaluate_worker_health(self, worker: str, tally: HealthTally, rules: Rules) -> HealthChange | None:
        """Decide whether a worker is healthy, and return the change in its health, or None if there is no change.

        `tally` counts the worker's recent successes and failures. `rules` sets the thresholds and the time window.
        """
        ...


class MetricsInsights(Protocol):
    """Read-only queries for metrics and health."""

    def run_stats_series(self, since_at: int, span_us: int, queue: str = "", task: str = "") -> list[RunStatsPoint]:
        """Return run statistics since `since_at` in buckets of `span_us`, oldest first. Empty buckets are omitted.

        Data by minute is kept for some hours. Data by hour, used if `span_us` is a whole number of hours, is kept for a
        month.
        """
        ...

    def run_stats_totals(self, since_at: int | None = None, queue: str = "") -> list[RunStatsTotal]:
        """Return total run statistics by queue and task since `since_at`, or for all time if it is None."""
        ...

    def event_counts(self) -> dict[str, int]:
        """Return the all-time number of events by event name."""
        ...

    def depths(self, since_at: int, queue: str = "") -> list[DepthRow]:
        """Return the job counts of queues by minute, oldest first. They are kept for a day."""
        ...

    def health_report(self, rules: Rules, cap: int = 100_000) -> HealthReport:
        """Return the health of the system, queues and workers, with the underlying counts. Job counts stop at `cap`."""
        ...

    def watched_queues(self, since_at: int) -> tuple[int, list[WatchedQueue]]:
        """Return the store's current time and, for each queue, the periods in which no worker was able to run its jobs.

        Outages that were over before `since_at` are omitted. The rest are sorted oldest first.
        """
        ...
