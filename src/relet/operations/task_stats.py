"""The operation that reports runs, failures and timings per task."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from relet.operations.operation import Input, Invocation, query
from relet.records.admin import TaskStats
from relet.records.formatting import parse_past_time
from relet.records.record import Record
from relet.rules.monitoring.run_stats import RunCounters, RunResult
from relet.runtime.clock import SECOND


class AskTaskStats(Input):
    """The input for task statistics: the period and the queue to report on."""

    since: str | float = "24h"
    """The start of the period: a duration before now, or a time.

    It is rounded down to a minute, or to an hour if it is more than six hours ago.
    """
    queue: str = ""


class TaskStatsList(Record, frozen=True):
    """Statistics per task, ordered by p95 duration, slowest first."""

    tasks: list[TaskStats]


@query("tasks.stats", "/tasks/stats", shared=True)
def stats(call: Invocation, params: AskTaskStats) -> TaskStatsList:
    """List runs, failures, and the median and p95 of wait time and duration for each task, the slowest first."""
    rows = defaultdict[str, list[Sequence[int]]](list)
    for entry in call.store.insights.run_stats_totals(
        parse_past_time(params.since, call.store.now(), name="since"), params.queue
    ):
        rows[entry.task].append(entry.figure.counts)
    records = [_record(task, RunCounters.sum(counts)) for task, counts in rows.items()]
    return TaskStatsList(
        sorted((entry for entry in records if entry.runs), key=lambda entry: (-(entry.duration_p95 or 0), entry.task))
    )


def _record(task: str, counters: RunCounters) -> TaskStats:
    times = (times.quantile(part) for times in (counters.wait, counters.run) for part in (0.5, 0.95))
    seconds = (None if us is None else us / SECOND for us in times)
    return TaskStats(task, counters.processed, counters.errors, counters.of(RunResult.DEAD), *seconds)
