"""`app.figures`: statistics of finished runs, and the history of queue lengths."""

from __future__ import annotations

from datetime import datetime, timedelta

import msgspec

from relet.app.admin.base import AdminNamespace, to_timestamp
from relet.errors import UsageError
from relet.formats.duration import Duration, to_us
from relet.formats.moment import from_at, from_at_or_none
from relet.operations import task_stats
from relet.operations.python import run_operation
from relet.records.admin import TaskStats
from relet.rules.monitoring.run_stats import DurationHistogram, RunCounters, RunResult
from relet.runtime.clock import HOUR, MINUTE
from relet.store.port.metrics import DepthRow


class Spread(msgspec.Struct, frozen=True):
    """The mean and the percentiles of a duration, such as the run time of a task's jobs.

    The percentiles are estimates, because Relet stores a histogram and interpolates within its buckets.
    """

    count: int
    mean: timedelta | None
    p50: timedelta | None
    p95: timedelta | None
    p99: timedelta | None

    @classmethod
    def of(cls, times: DurationHistogram) -> Spread:
        """Summarize a histogram of durations."""
        return cls(
            times.count, _to_timedelta(times.mean_us), *(_to_timedelta(times.quantile(q)) for q in (0.5, 0.95, 0.99))
        )


class FigureInfo(msgspec.Struct, frozen=True):
    """Statistics of finished runs."""

    queue: str
    """The queue's name, or "" if the statistics cover all queues."""
    task: str
    """The task's name, or "" if the statistics cover all tasks."""
    since: datetime | None
    """The start of the period; None for all time."""
    succeeded: int
    failed: int
    """The number of runs that failed and whose job was then retried."""
    dead: int
    cancelled: int
    snoozed: int
    released: int
    """The number of runs that were interrupted and requeued, because their worker was stopping or lost its lease."""
    failure_rate: float
    """The fraction of runs that failed, from 0 to 1: (failed + dead) / (failed + dead + succeeded)."""
    wait: Spread
    """How long the jobs waited between becoming ready and being picked up by a worker."""
    run: Spread
    """How long the runs took."""

    @classmethod
    def of(cls, figure: RunCounters, queue: str, task: str, since_at: int | None) -> FigureInfo:
        """Convert the stored counters of finished runs to the statistics that the public API returns."""
        return cls(
            queue=queue,
            task=task,
            since=from_at_or_none(since_at),
            **{str(result): figure.of(result) for result in RunResult},
            failure_rate=figure.failure_rate,
            wait=Spread.of(figure.wait),
            run=Spread.of(figure.run),
        )


class DepthInfo(msgspec.Struct, frozen=True):
    """The number of jobs in each state in one queue, from a sample that is taken once a minute.

    Counting stops at 100,000, so that value means "100,000 or more".
    """

    at: datetime
    queue: str
    ready: int
    running: int
    scheduled: int
    waiting: int
    dead: int
    """The number of permanently failed jobs (dead letters) that are not marked as resolved."""
    oldest: timedelta
    """The longest time for which any ready job had been waiting when the sample was taken."""

    @classmethod
    def of(cls, row: DepthRow) -> DepthInfo:
        """Build a `DepthInfo` from a stored sample of a queue's job counts."""
        return cls(from_at(row.at), *row[1:7], timedelta(microseconds=row.oldest_us))


class Figures(AdminNamespace):
    """Use `app.figures` to read job statistics, such as how many runs succeeded and how long they took.

    Each worker saves its statistics once a second. If a worker crashes, at most its last second is missing from them.
    """

    def totals(self, *, since: datetime | Duration | None = None, queue: str = "") -> list[FigureInfo]:
        """Return how many runs succeeded or failed, and how long they took, for each queue and task.

        - `since`: count only runs from this time on. Pass a datetime, or a duration such as "1h" for the last hour. The
          start is rounded down to a whole minute, or to a whole hour if it is more than six hours ago.
        - `queue`: count only this queue. The default is all queues.

        If you omit `since`, you get all-time totals. These totals never decrease, even when old jobs are deleted.
        """
        with self._app._shared_store.use("read") as store:
            since_at = to_timestamp(store, since, "since")
            rows = store.insights.run_stats_totals(since_at, queue)
            return [FigureInfo.of(row.figure, row.queue, row.task, since_at) for row in rows]

    def series(
        self,
        *,
        since: datetime | Duration = "1h",
        step: Duration = "1m",
        queue: str = "",
        task: str = "",
    ) -> list[FigureInfo]:
        """Return the counts and durations of finished runs as a time series, oldest first, for example for a chart.

        - `since`: the start of the series, as a datetime or a duration before now. The default is one hour ago.
        - `step`: the time that each point covers, one minute by default. Use whole minutes up to an hour, or whole
          hours.
        - `queue`: count only this queue.
        - `task`: count only the task with this name.

        Relet keeps per-minute statistics for six hours, and hourly statistics for 35 days.

        If no run ended during an interval, the series leaves that interval out instead of reporting zero.

        Raises UsageError for an invalid `step`.
        """
        span_us = to_us(step, name="step")
        if span_us <= 0 or span_us % MINUTE or (span_us > HOUR and span_us % HOUR):
            raise UsageError(
                f"step={step!r} is not a valid interval between the points of a series. Use whole minutes up to an "
                "hour, or whole hours, such as '5m' or '2h'."
            )
        with self._app._shared_store.use("read") as store:
            points = store.insights.run_stats_series(to_timestamp(store, since, "since") or 0, span_us, queue, task)
            return [FigureInfo.of(point.figure, queue, task, point.at) for point in points]

    def depths(self, *, since: datetime | Duration = "1h", queue: str = "") -> list[DepthInfo]:
        """Return how many jobs each queue had, minute by minute, oldest first. Relet keeps this history for a day."""
        with self._app._shared_store.use("read") as store:
            return [DepthInfo.of(row) for row in store.insights.depths(to_timestamp(store, since, "since") or 0, queue)]

    def tasks(self, *, since: datetime | Duration = "24h", queue: str = "") -> list[TaskStats]:
        """Return the runs, failures, wait times and durations of each task, the slowest first."""
        return run_operation(self._app, task_stats.stats, since=since, queue=queue).tasks

    def events(self) -> dict[str, int]:
        """Return an all-time count of each event that workers report, such as `job.claimed` (a worker picked up a job)."""
        with self._app._shared_store.use("read") as store:
            return store.insights.event_counts()


def _to_timedelta(us: int | None) -> timedelta | None:
    return None if us is None else timedelta(microseconds=us)
