"""The words that pages show beside a job's state.

A badge always has the name of the state, as the search and the API know it. A note says why the job is in that state.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from relet.formats.ids import id_text
from relet.job.state import State
from relet.job.steps import StepKind, StepRow
from relet.records.formatting import plural
from relet.records.jobs import JobInfo
from relet.records.output import RedactedText
from relet.records.record import Record
from relet.web.pages.page import PageRequest


class JobNote(Record, frozen=True):
    """What a job's state does not say."""

    reason: RedactedText = ""
    """What a scheduled job waits for, such as "waits for the event approval"."""
    due_label: str = "due"
    """What happens at the job's due time: it is "due", or a flow "resumes" or "times out"."""
    is_flow: bool = False


def job_notes(request: PageRequest, jobs: Iterable[JobInfo]) -> dict[str, JobNote]:
    """Return the notes of those jobs that need one, by job id."""
    started = {job.id.bytes: job for job in jobs if job.claims > 1 or (job.claims and job.state is State.SCHEDULED)}
    if not started:
        return {}
    insights = request.call.store.insights
    flows = {flow.job_id for flow in insights.flows_by_id([*started])}
    suspended = [job_id for job_id in flows if started[job_id].state is State.SCHEDULED]
    steps = insights.open_steps(suspended) if suspended and request.may("jobs.steps") else {}
    return {
        id_text(job_id): _note(job, steps.get(job_id, ()), is_flow=job_id in flows) for job_id, job in started.items()
    }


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
        return f"waits for the event {events[0]}" + (f" and {len(events) - 1:,} more" if events[1:] else "")
    if retried := next((step for step in open_steps if step.kind is StepKind.STEP), None):
        return f"waits to retry the step {retried.label}"
    if children := sum(step.kind is StepKind.RUN for step in open_steps):
        return f"waits for {plural(children, 'child job')}"
    return "sleeps"
