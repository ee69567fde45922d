"""Turn run statistics into the dashboard's key metrics and charts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from relet.formats.moment import time_text
from relet.rules.monitoring.run_stats import RunCounters, RunResult
from relet.runtime.clock import MINUTE, MS, SECOND
from relet.store.port.store import Store
from relet.web.filters import estimate
from relet.web.pages.charts import Chart, Series, Spark, chart, round_ticks, spark, ticks_with_spacing, x_position
from relet.web.pages.page import Range
from relet.web.pages.query_bar import PageQuery

MINUTES = 60
RECENT_MINUTES = 5
"""The number of recent minutes from which a metric card computes its current value."""


class Kpi(NamedTuple):
    """A key metric, shown as a card on the overview."""

    label: str
    value: str
    note: str
    link: str
    """The path of the page with the metric's details."""
    tone: str
    spark: Spark | None = None


NO_VALUE = "-"

DURATION_TICK_SPACINGS_US = (
    *(step * MS for step in (1, 2, 5, 10, 20, 50, 100, 200, 500)),
    *(step * SECOND for step in (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1_800, 3_600, 7_200, 21_600, 86_400)),
)
"""The allowed distances between the grid lines of a duration chart."""

_QUANTILES = (("median", "ready", 0.5), ("p95", "pale", 0.95))
_OUTCOME_SERIES = (
    ("dead", "dead", RunResult.DEAD),
    ("retried", "retrying", RunResult.FAILED),
    ("succeeded", "succeeded", RunResult.SUCCEEDED),
)
"""The stacked series of the runs chart, each as (label, colour, counted outcome)."""


def last_hour(store: Store, now: int) -> list[RunCounters]:
    """Return the run statistics for each minute of the last hour, oldest first.

    The current, incomplete minute is omitted unless it is the only one with runs.
    """
    current_minute = now // MINUTE * MINUTE
    begin = current_minute - (MINUTES - 1) * MINUTE
    by_minute = {point.at: point.figure for point in store.insights.run_stats_series(begin, MINUTE)}
    minutes = [by_minute.get(begin + n * MINUTE, RunCounters()) for n in range(MINUTES)]
    return minutes[:-1] if any(minute.processed for minute in minutes[:-1]) else minutes


def queue_depth_sparklines(store: Store, now: int) -> dict[str, Spark | None]:
    """Return sparklines of the numbers of running, ready and dead jobs in the last hour, summed over all queues."""
    counts = {state: Counter[int]() for state in ("running", "ready", "dead")}
    for row in store.insights.depths(now - MINUTES * MINUTE):
        for state, by_minute in counts.items():
            by_minute[row.at] += getattr(row, state)
    return {state: spark([by_minute[at] for at in sorted(by_minute)]) for state, by_minute in counts.items()}


def throughput_kpi(minutes: Sequence[RunCounters]) -> Kpi:
    """Return the metric card for the number of runs that finish per minute."""
    ended = [minute.processed for minute in minutes]
    recent = ended[-RECENT_MINUTES:]
    value = sum(recent) / len(recent)
    text = f"{value:,.1f}" if 0 < value < 100 else f"{value:,.0f}"
    return Kpi("Runs per minute", text, f"peak in 1 h: {max(ended):,}", "/jobs", "succeeded", spark(ended))


def wait_kpi(minutes: Sequence[RunCounters]) -> Kpi:
    """Return the metric card for how long jobs were ready before a worker claimed them.

    That includes the wait for the queue's own rate or concurrency, so the label must not blame the workers.
    """
    times = RunCounters.sum(minute.counts for minute in minutes[-RECENT_MINUTES:]).wait
    median = times.quantile(0.5)
    p95 = times.quantile(0.95)
    note = "no job started recently" if median is None else f"median {estimate(median)}"
    sparkline = spark([minute.wait.quantile(0.95) or 0 for minute in minutes])
    return Kpi(
        "Wait in queue, p95",
        NO_VALUE if p95 is None else estimate(p95),
        note,
        "/tasks?range=1h",
        "ready",
        sparkline,
    )


def failure_kpi(minutes: Sequence[RunCounters]) -> Kpi:
    """Return the metric card for the share of runs that failed."""
    hour = RunCounters.sum(minute.counts for minute in minutes)
    value = f"{100 * hour.failure_rate:.1f} %" if hour.processed else NO_VALUE
    note = f"{hour.errors:,} of {hour.processed:,} in 1 h"
    sparkline = spark([minute.errors for minute in minutes])
    return Kpi("Failed", value, note, "/jobs?q=failed_since:1h", "retrying", sparkline)


def run_charts(store: Store, period: Range, *, queue: str = "", task: str = "", durations: bool = False) -> list[Chart]:
    """Return a chart of finished runs and a chart of wait times, or of run durations if `durations` is set."""
    starts = period.starts(store.now())
    by_step = {point.at: point.figure for point in store.insights.run_stats_series(starts[0], starts.step, queue, task)}
    steps = [by_step.get(at, RunCounters()) for at in starts]
    outcome_series = [
        Series(label, tone, [step.of(outcome) for step in steps]) for label, tone, outcome in _OUTCOME_SERIES
    ]
    times = [step.run if durations else step.wait for step in steps]
    quantiles = [
        Series(label, tone, [item.quantile(quantile) or 0 for item in times]) for label, tone, quantile in _QUANTILES
    ]
    built = (
        chart(
            f"Runs per {period.per}",
            starts,
            outcome_series,
            lambda maximum: round_ticks(max(4, maximum)),
            "{:,.10g}".format,
        ),
        chart(
            "Run time" if durations else "Wait in queue",
            starts,
            quantiles,
            partial(ticks_with_spacing, spacings=DURATION_TICK_SPACINGS_US),
            estimate,
            stacked=False,
        ),
    )
    releases = [(x_position(at, starts), name, time_text(at)) for name, at in store.insights.releases(starts[0])]
    job_query = str(PageQuery.of({name: value for name, value in (("queue", queue), ("task", task)) if value}))
    return [item._replace(time_format=period.time_format, job_query=job_query, releases=releases) for item in built]
