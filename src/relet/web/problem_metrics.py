"""Prometheus metrics for detected problems, schedules, the undoing of flows, and jobs stuck behind an earlier job."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from prometheus_client.core import GaugeMetricFamily, Metric

from relet.operations.problems.find import MAX_PER_KIND, SUMMARY, find_problems
from relet.operations.problems.kinds import Kind, Problem
from relet.operations.problems.snapshot import Snapshot
from relet.rules.monitoring.severity import RANKS
from relet.rules.schedules.schedule import ScheduleKind
from relet.runtime.clock import SECOND
from relet.store.port.problems import StuckReason
from relet.store.port.rows import ScheduleRow

MAX_BLOCKED_LINES = 100


def problem_metrics(snapshot: Snapshot, *, all_schedules: bool = True) -> Iterator[Metric]:
    """Yield Prometheus metrics for the detected problems, and for some of the counts that they are based on.

    Unless `all_schedules` is set, a schedule that was added at run time has series only while it has a problem.
    """
    problems = find_problems(snapshot)
    counts = GaugeMetricFamily("relet_problems", "Problems that relet status lists.", labels=["severity"])
    for severity in RANKS:
        counts.add_metric([severity], sum(problem.severity == severity for problem in problems))
    each = GaugeMetricFamily("relet_problem", "1 for each current problem.", labels=["kind", "subject", "severity"])
    for problem in problems:
        each.add_metric([problem.kind, problem.subject, problem.severity], 1)
    yield from (counts, each)
    rows = snapshot.facts.schedules
    yield from _schedule_metrics(rows if all_schedules else _routines_and_troubled(rows, problems), snapshot.now)
    lines = snapshot.store.insights.lines(limit=MAX_BLOCKED_LINES, blocked=True)
    yield GaugeMetricFamily("relet_lines_blocked", "Order keys that a dead job blocks, up to 100.", value=len(lines))
    for name, reason, help_text in (
        ("relet_undos_failed", StuckReason.FAILED_UNDO, "Flows whose undo has failed, up to 1,000."),
        ("relet_flows_held", StuckReason.HELD_FLOW, "Dead flows that are neither finished nor undone, up to 1,000."),
    ):
        yield GaugeMetricFamily(name, help_text, value=sum(group.jobs for group in snapshot.facts.stuck[reason]))


def _routines_and_troubled(rows: Sequence[ScheduleRow], problems: Sequence[Problem]) -> list[ScheduleRow]:
    """Return the routines, and a few schedules for each kind of problem, so that the alert rules still fire."""
    effects = [effect for problem in problems for effect in problem.effects]
    troubled: set[str] = set()
    for kind in (Kind.SCHEDULE_FAILING, Kind.SCHEDULE_OVERDUE):
        names = [one.subject for one in (*problems, *effects) if one.kind is kind and one.subject != SUMMARY]
        troubled.update(names[:MAX_PER_KIND])
    return [row for row in rows if row.definition.kind is ScheduleKind.ROUTINE or row.definition.name in troubled]


def _schedule_metrics(rows: Sequence[ScheduleRow], now: int) -> Iterator[Metric]:
    def gauge(name: str, help_text: str) -> GaugeMetricFamily:
        return GaugeMetricFamily(name, help_text, labels=["schedule"])

    success = gauge("relet_schedule_last_success_timestamp_seconds", "When a run last succeeded, or 0 if none has.")
    disabled = gauge("relet_schedule_disabled", "1 if repeated failures have disabled a routine or schedule.")
    failures = gauge("relet_schedule_failures", "Consecutive runs that ended in the dead letters.")
    overdue = gauge("relet_schedule_overdue_seconds", "How long a due run has not been enqueued.")
    for row in rows:
        labels = [row.definition.name]
        success.add_metric(labels, (row.success_at or 0) / SECOND)
        disabled.add_metric(labels, int(row.disabled_at is not None))
        failures.add_metric(labels, row.failures)
        due_at = None if row.dormant else row.due_at
        overdue.add_metric(labels, max(0, now - (due_at or now)) / SECOND)
    yield from (success, disabled, failures, overdue)
