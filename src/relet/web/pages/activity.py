"""The overview's feed of recent activity, which merges events of the newest jobs, dead letters and workers."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from uuid import UUID

from relet.job.state import State
from relet.records.jobs import JobInfo
from relet.records.output import RedactedText
from relet.records.record import Record
from relet.records.workers import WorkerInfo
from relet.rules.webhooks import webhook
from relet.store.port.rows import JobFilter
from relet.web.filters import between, line
from relet.web.pages.page import PageRequest

JOBS_PER_STATE = 20
SCAN_WINDOW = 10_000
"""The dashboard's activity feed searches only this many of the newest jobs."""
STATES = (State.SUCCEEDED, State.DEAD, State.CANCELLED, State.RUNNING, State.SCHEDULED)
MAX_EVENTS = 7
ENDED_WITHIN_US = 3_600_000_000


class Event(Record, frozen=True):
    """An entry in the feed of recent activity."""

    key: str
    at: datetime
    state: str
    label: str
    job: UUID | None
    text: RedactedText


def recent_activity(request: PageRequest) -> list[Event]:
    """Return the most recent job and worker events for the overview, newest first.

    To keep this cheap, only the few most recently enqueued jobs in each state are read.
    """
    insights = request.call.store.insights
    least = insights.window(None, SCAN_WINDOW)
    filters = [JobFilter(state=state, least=least, limit=JOBS_PER_STATE) for state in STATES]
    jobs = [JobInfo.of(row) for job_filter in filters for row in insights.jobs(job_filter) if row.task != webhook.TASK]
    workers = [WorkerInfo.of(row) for row in insights.sessions(ENDED_WITHIN_US) if not row.sends_only]
    events = [*_job_events(jobs), *_worker_events(workers)]
    return sorted(events, key=lambda event: event.at, reverse=True)[:MAX_EVENTS]


def _job_events(jobs: Sequence[JobInfo]) -> Iterator[Event]:
    for job in jobs:
        at = job.ended_at or job.started_at or job.created_at
        error = line(job.error, 90)
        if job.state.ended:
            duration = between(job.started_at, job.ended_at)
            yield _job_event(
                job, at, job.state, " · ".join(filter(None, (f"in {duration}" if duration else "", error)))
            )
        elif job.state is State.RUNNING:
            yield _job_event(job, at, job.state, f"on {job.worker}")
        elif job.attempts and job.state is State.SCHEDULED:
            yield _job_event(job, at, job.state, f"waits for a retry · {error}")


def _job_event(job: JobInfo, at: datetime, state: str, text: str) -> Event:
    return Event(key=f"{job.id}{state}", at=at, state=state, label=state, job=job.id, text=f"{job.task} {text}")


def _worker_events(workers: Sequence[WorkerInfo]) -> Iterator[Event]:
    for worker in workers:
        yield _worker_event(worker, "began", worker.started_at, "live", "worker started", worker.name)
        if worker.state == "lapsed":
            text = f"{worker.name} stopped renewing its lease; jobs held: {worker.held}"
            yield _worker_event(worker, "lost", worker.renewed_at, "lost", "lease lost", text)
        if worker.ended_at:
            text = " · ".join(filter(None, (worker.name, worker.end_cause)))
            yield _worker_event(worker, "end", worker.ended_at, "ended", "worker ended", text)


def _worker_event(worker: WorkerInfo, key: str, at: datetime, state: str, label: str, text: str) -> Event:
    return Event(f"{worker.id}{key}", at, state, label, None, text)
