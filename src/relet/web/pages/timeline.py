"""Lay out a job's attempts and its related jobs on one time axis. `flows.py` places steps on the same axis."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from relet.formats.duration import format_us
from relet.formats.ids import id_text
from relet.job.job import options_of
from relet.job.state import State
from relet.job.steps import UNDO_SUFFIX
from relet.operations.related_jobs import external_ids_of, members_of
from relet.records.jobs import JobInfo
from relet.records.record import to_output
from relet.runtime.clock import MS
from relet.store.port.rows import JobRow
from relet.store.port.store import Insights
from relet.web.filters import arguments

MAX_ITEMS = 30
"""The maximum number of jobs in a timeline, and of attempts shown for each job."""
_IMMEDIATE_US = 50 * MS
"""The timeline does not show a job as held back if it became ready within this time after its enqueue.

Merely storing the job can take this long.
"""
_STATE_BY_OUTCOME = {
    "success": "succeeded",
    "wait": "succeeded",
    "lost": "lost",
    "cancel": "cancelled",
    "snooze": "scheduled",
    "release": "scheduled",
}


class TimelineSpan(NamedTuple):
    """A period in which a job was in one state."""

    start_at: int
    end_at: int | None
    """The end of the period, or None if it is still in progress."""
    state: str
    title: str


class TimelineRow(NamedTuple):
    """One row of a timeline. Its texts are shown unchanged, so secrets must be redacted beforehand."""

    label: str
    link: str
    """The path that the row links to, relative to the dashboard, or empty for no link."""
    spans: Sequence[TimelineSpan]
    state: str = ""
    note: str = ""


class Timeline(NamedTuple):
    """A timeline's rows and axis labels. A row's bars are (x, width, state, title), with x and width in percent."""

    rows: list[tuple[TimelineRow, list[tuple[float, float, str, str]]]]
    axis: list[str]
    start_at: int


def timeline(rows: Sequence[TimelineRow], now: int) -> Timeline:
    """Lay out rows on a time axis that runs from their first start to their last end."""
    spans = [span for row in rows for span in row.spans]
    first = min((span.start_at for span in spans), default=now)
    total_us = max(1, max((span.end_at or now for span in spans), default=now) - first)

    def bar(span: TimelineSpan) -> tuple[float, float, str, str]:
        duration_us = max(0, (span.end_at or now) - span.start_at)
        x = min(99.4, 100 * (span.start_at - first) / total_us)
        width = max(0.6, 100 * duration_us / total_us)
        return round(x, 2), round(width, 2), span.state, f"{span.title}: {format_us(duration_us)}"

    return Timeline(
        [(row, [*map(bar, row.spans)]) for row in rows], [format_us(total_us * n // 4) for n in range(5)], first
    )


def job_row(insights: Insights, job: JobRow) -> TimelineRow:
    """Return a job's timeline row, with its attempts and the waits between them."""
    note = arguments(to_output(JobInfo.of(job))["args"])
    return TimelineRow(job.task, f"/jobs/{id_text(job.id)}", list(_spans(insights, job)), job.state, note)


def _spans(insights: Insights, job: JobRow) -> Iterator[TimelineSpan]:
    attempts = insights.attempts(job.id) if job.epoch else []
    noun = "run" if any(attempt.outcome == "wait" for attempt in attempts) else "attempt"
    at = attempts[-MAX_ITEMS - 1].ended_at if len(attempts) > MAX_ITEMS else job.created_at
    for attempt in attempts[-MAX_ITEMS:]:
        failed = "dead" if job.state is State.DEAD and attempt.epoch == job.epoch else "retrying"
        yield from _spans_before_attempt(insights, job, at, attempt.ready_at, attempt.started_at)
        yield TimelineSpan(
            attempt.started_at,
            attempt.ended_at,
            _STATE_BY_OUTCOME.get(attempt.outcome, failed),
            f"{noun} {attempt.epoch}, {attempt.outcome}",
        )
        at = attempt.ended_at
    if job.state is State.RUNNING and job.started_at:
        yield from _spans_before_attempt(insights, job, at, job.ready_at, job.started_at)
        yield TimelineSpan(job.started_at, None, "running", f"{noun} {job.epoch}, running")
    elif job.ended_at is None:
        yield TimelineSpan(at, None, job.state.value, f"now {job.state}")
    elif job.ended_at > at:
        yield TimelineSpan(at, job.ended_at, "waiting", "did not run")


def _spans_before_attempt(
    insights: Insights, job: JobRow, since: int, ready_at: int | None, started_at: int
) -> Iterator[TimelineSpan]:
    """Yield the spans before an attempt: the time in which the job was held back, and then its wait in the queue.

    Only the wait in the queue counts as wait time in the metrics.
    """
    if ready_at is not None and since + _IMMEDIATE_US < ready_at <= started_at:
        yield TimelineSpan(since, ready_at, *_state_before_ready(insights, job, is_first=since == job.created_at))
        since = ready_at
    yield TimelineSpan(since, started_at, "ready", "ready")


def _state_before_ready(insights: Insights, job: JobRow, *, is_first: bool) -> tuple[str, str]:
    """Return the state in which a job was held back, and its title. The store records only when that ended."""
    options = options_of(job.options)
    if is_first and insights.parents(job.id, 1):
        return "waiting", "waiting"
    if options.gates or options.order is not None:
        return "waiting" if is_first else "scheduled", "waiting or scheduled"
    return "scheduled", "scheduled"


def related_job_rows(insights: Insights, job_id: bytes) -> list[TimelineRow]:
    """Return the timeline rows for a job and the jobs linked to it by dependencies or a Celery canvas.

    A flow's undo job is included only if it has run.
    """
    rows = _relatives(insights, job_id)
    return [
        job_row(insights, row) for row in rows if row.id == job_id or row.epoch or not row.task.endswith(UNDO_SUFFIX)
    ]


def _relatives(insights: Insights, job_id: bytes) -> list[JobRow]:
    """Return a job and the nearest jobs that are linked to it, in the order of their enqueueing."""
    job_ids = [job_id]
    rows: list[JobRow] = []
    followed: set[str] = set()
    for current in islice(job_ids, MAX_ITEMS):
        row = insights.job(current)
        rows += [row] if row else []
        if len(job_ids) < MAX_ITEMS:
            external_ids = [each for each in (external_ids_of(row) if row else ()) if each not in followed]
            followed.update(external_ids)
            neighbours = [*_dependencies(insights, current), *_linked_externally(insights, external_ids)]
            job_ids += [other for other in dict.fromkeys(neighbours) if other not in job_ids]
    return sorted(rows, key=lambda row: row.id)


def _dependencies(insights: Insights, job_id: bytes) -> Iterator[bytes]:
    parents = insights.parents(job_id, MAX_ITEMS)
    yield from (edge.parent_id for edge in parents)
    yield from (edge.child_id for edge in insights.children(job_id, MAX_ITEMS))
    for edge in parents:
        if edge.is_batch:
            yield from insights.members(edge.parent_id, limit=MAX_ITEMS)


def _linked_externally(insights: Insights, external_ids: Sequence[str]) -> Iterator[bytes]:
    """Yield the jobs that have these ids before their members, so that a large chord still shows its body."""
    for external_id in external_ids:
        yield from insights.jobs_by_external_id(external_id, MAX_ITEMS)
    for external_id in external_ids:
        yield from members_of(insights, external_id, MAX_ITEMS - 2)
