"""The words that pages show for a job's state, its lease and its log.

A badge always has the name of the state, as the search and the API know it. A note says why the job is in that state.

The status of a lease is shown in words, because a bar would look like the job's progress.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import TypedDict
from uuid import UUID

from msgspec.structs import replace

from relet.errors import JobCancelled
from relet.formats.ids import id_text
from relet.job.state import State
from relet.job.steps import StepKind, StepRow
from relet.records.formatting import plural, to_epoch_us
from relet.records.jobs import JobInfo, LogEntry
from relet.records.record import Record, RedactedText
from relet.records.workers import LeaseInfo, WorkerInfo
from relet.rules.why.words import listed
from relet.runtime.clock import SECOND
from relet.store.port.failures import FatalStep
from relet.web.pages.page import PageData, PageRequest

# ── States ──


class JobNote(Record, frozen=True):
    """What a job's state does not say."""

    reason: RedactedText = ""
    """What a scheduled job waits for, such as "waits for the event approval", or which step made a flow fail."""
    due_label: str = "due"
    """What happens at the job's due time: it is "due", or a flow "resumes" or "times out"."""
    is_flow: bool = False
    step_error: RedactedText = ""
    """The error of the step that made a flow fail."""


def job_notes(request: PageRequest, jobs: Iterable[JobInfo]) -> dict[str, JobNote]:
    """Return the notes of those jobs that need one, by job id."""
    started = {
        job.id.bytes: job
        for job in jobs
        if job.claims > 1 or (job.claims and job.state in (State.SCHEDULED, State.DEAD))
    }
    if not started:
        return {}
    insights = request.call.store.insights
    flows = {flow.job_id: flow for flow in insights.flows_by_id([*started])}
    suspended = [job_id for job_id in flows if started[job_id].state is State.SCHEDULED]
    steps = insights.open_steps(suspended) if suspended and request.may("jobs.steps") else {}
    notes = {
        id_text(job_id): _note(job, steps.get(job_id, ()), is_flow=job_id in flows) for job_id, job in started.items()
    }
    notes |= {id_text(job_id): JobNote("held", is_flow=True) for job_id, flow in flows.items() if flow.is_held}
    return notes | failure_notes(request, [job_id for job_id in flows if started[job_id].state is State.DEAD])


def failure_notes(request: PageRequest, dead_ids: Sequence[bytes]) -> dict[str, JobNote]:
    """Return a note for each of these dead jobs that is a flow and failed because of a step, by job id."""
    steps = request.call.store.insights.fatal_steps(dead_ids) if dead_ids and request.may("jobs.steps") else {}
    return {
        id_text(job_id): JobNote(_what_failed(step), is_flow=True, step_error=step.error)
        for job_id, step in steps.items()
    }


def _what_failed(step: FatalStep) -> str:
    label = f"{step.name}[{step.key}]" if step.key else step.name
    if step.child_id is None:
        return f"step {label} failed"
    return f"child job {label} {'was cancelled' if step.error_kind == JobCancelled.__name__ else 'failed'}"


def _note(job: JobInfo, open_steps: Sequence[StepRow], *, is_flow: bool) -> JobNote:
    if not open_steps:
        is_retry = job.state is State.SCHEDULED and job.attempts > 0
        return JobNote("waits for a retry" if is_retry else "", is_flow=is_flow)
    timed = [step for step in open_steps if step.due_at is not None]
    first_due = min(timed, key=lambda step: step.due_at or 0, default=None)
    due_label = "times out" if first_due and first_due.kind is StepKind.WAIT else "resumes"
    return JobNote(_what_flow_waits_for(open_steps), due_label, is_flow=True)


def _what_flow_waits_for(open_steps: Sequence[StepRow]) -> str:
    if events := [*dict.fromkeys(step.event for step in open_steps if step.kind is StepKind.WAIT)]:
        return f"waits for the event {listed(events, 1)}"
    if retried := next((step for step in open_steps if step.kind is StepKind.STEP), None):
        return f"waits to retry the step {retried.label}"
    if children := sum(step.kind is StepKind.RUN for step in open_steps):
        return f"waits for {plural(children, 'child job')}"
    return "sleeps"


# ── Leases ──


MISSED_BELOW = 0.5
"""If less than this fraction of a lease is left, the dashboard shows that the worker has missed a renewal.

A healthy worker renews its lease while at least two thirds of it are left.
"""


class LeaseStatus(TypedDict):
    lease: LeaseInfo
    renewed_seconds: float
    """The time since the last renewal."""
    left_seconds: float
    """The time until another worker may take over the job."""
    missed: bool
    """Whether a renewal is overdue or the lease has lapsed."""


def lease_statuses(leases: Sequence[LeaseInfo], workers: Sequence[WorkerInfo], now: int) -> list[LeaseStatus]:
    lengths: dict[UUID | None, float] = {worker.id: worker.lease_seconds for worker in workers}
    return [_status(lease, lengths.get(lease.session, 0.0), now) for lease in leases]


def _status(lease: LeaseInfo, length: float, now: int) -> LeaseStatus:
    """Return the status of one lease. `length` is its full duration in seconds, or 0 if its worker is gone."""
    left = 0.0 if lease.expired else max(0.0, (to_epoch_us(lease.locked_until) - now) / SECOND)
    missed = not length or left / length < MISSED_BELOW
    return LeaseStatus(lease=lease, renewed_seconds=max(0.0, length - left), left_seconds=left, missed=missed)


def leased_jobs(request: PageRequest, leases: Sequence[LeaseInfo]) -> PageData:
    """Load the leased jobs by id, so that the page can show their arguments."""
    rows = (request.call.store.insights.job(lease.job_id.bytes) for lease in leases if request.may("jobs.list"))
    jobs = [JobInfo.of(row) for row in rows if row]
    return {"running": {str(job.id): job for job in jobs}, "notes": job_notes(request, jobs)}


# ── Logs ──


STREAMED_FIELD = "text"
"""The field in which a task logs each piece of its output, as in `ctx.log("output", text=piece)`."""


def join_streamed(entries: Iterable[LogEntry]) -> list[LogEntry]:
    """Join consecutive log lines that differ only in their piece of streamed text."""
    joined: list[LogEntry] = []
    for stream, group in groupby(entries, key=_stream_of):
        lines = list(group)
        if stream is None or len(lines) == 1:
            joined += lines
        else:
            text = "".join(line.fields[STREAMED_FIELD] for line in lines)
            joined.append(replace(lines[0], message=f"{lines[0].message}: {text}", fields=_other_fields(lines[0])))
    return joined


def _stream_of(entry: LogEntry) -> object:
    is_piece = isinstance(entry.fields.get(STREAMED_FIELD), str)
    return (entry.claim, entry.level, entry.message, _other_fields(entry)) if is_piece else None


def _other_fields(entry: LogEntry) -> dict[str, object]:
    return {name: value for name, value in entry.fields.items() if name != STREAMED_FIELD}
