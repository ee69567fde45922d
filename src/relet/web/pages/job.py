"""The page of one job: its state and the reason for it, its history, arguments, result and log."""

from __future__ import annotations

import json
from collections import defaultdict
from datetime import datetime
from decimal import Decimal
from shlex import quote
from typing import Any, cast
from urllib.parse import quote as quote_url
from uuid import UUID

from msgspec.structs import asdict

from relet.errors import NotFound
from relet.job.job import options_of
from relet.job.state import State
from relet.job.trace import decode_trace
from relet.operations.chord_summary import summarize_failed_chord
from relet.operations.jobs import ShownJob
from relet.operations.retries import count_cancelled
from relet.records.jobs import AttemptInfo, JobInfo, UsageEntry
from relet.records.output import RedactedText, to_output
from relet.records.record import Record
from relet.rules.costs.costs import spent_text
from relet.rules.monitoring.cause import cause_key
from relet.web.filters import is_step_failure, line, seconds
from relet.web.pages.edited_arguments import editable_text
from relet.web.pages.flows import flow_variables, load_steps_panel
from relet.web.pages.job_notes import JobNote, job_notes
from relet.web.pages.leases import LeaseStatus, lease_statuses
from relet.web.pages.logs import join_streamed
from relet.web.pages.page import Page, PageData, PageRequest
from relet.web.pages.timeline import related_job_rows, timeline

INLINE_STACKS = 3
"""The number of attempts whose stack traces are included in the page. The others are behind a link."""
MAX_ATTEMPTS_SHOWN = 50
MAX_DELIVERIES = 10
MAX_CHUNK_ITEMS = 20

_OUTCOME_LABELS = {
    "failure": "Failed",
    "timeout": "Timed out",
    "retry_later": "Retry requested",
    "snooze": "Snoozed",
    "reject": "Rejected by the task",
    "cancel": "Stopped by a cancellation",
    "expire": "Expired",
    "deadline": "Deadline passed",
    "child_died": "Child process died",
    "crash": "Crashed its process",
    "release": "Released by its worker",
    "lost": "Worker lost",
}


class HistoryEntry(Record, frozen=True):
    """An entry in a job's history."""

    at: datetime
    state: str
    title: str
    detail: RedactedText


def load_page(request: PageRequest) -> PageData:
    """Load the job's details, history, usage and lease."""
    job_id = request.path_params["id"]
    details: ShownJob = request.read("jobs.show", id=job_id)
    # Hide the attempts that only record that a flow paused to wait. The page's list of steps already shows the waits.
    job, attempts = details.job, [attempt for attempt in details.attempts if attempt.outcome != "wait"]
    args = to_output(job)["args"]
    row = request.call.store.insights.job(job.id.bytes)
    note = job_notes(request, [job]).get(str(job.id), JobNote())
    return {
        **asdict(details),
        **flow_variables(details),
        "cancelled_dependents": count_cancelled(request.call.store, [job.id.bytes]) if job.state == "dead" else 0,
        "history": job_history(job, attempts, note),
        "attempts": attempts[: -MAX_ATTEMPTS_SHOWN - 1 : -1],
        "attempts_in_all": len(attempts),
        "stacks": INLINE_STACKS,
        "letter": _dead_letter(request, job),
        "cause": cause_key(job.task, job.error or ""),
        "undone": _undone_flow(request, job),
        "lease": _lease_status(request, job),
        "note": note,
        "waits": len(details.attempts) - len(attempts),
        "logs": join_streamed(details.logs),
        "log_lines": len(details.logs),
        "editable": editable_text(args, row.args if row else ""),
        "snippets": enqueue_snippets(job, args),
        "spent": _total_usage(details.usage),
        "trace": _trace(request, row and row.options),
        "waited_us": row and row.waited_us,
    }


def _undone_flow(request: PageRequest, job: JobInfo) -> JobInfo | None:
    """Return the flow whose steps this job undoes, if it is an undo job. Such a job has no arguments of its own."""
    insights = request.call.store.insights
    flow = insights.flow(job.id.bytes)
    row = insights.job(flow.undoes) if flow and flow.undoes else None
    return JobInfo.of(row) if row else None


def _trace(request: PageRequest, options: str | None) -> tuple[str, str]:
    """Return the id of the trace in which the job was enqueued, and its URL if `trace_url` is configured."""
    parts = decode_trace(options_of(options).trace).get("traceparent", "").split("-")
    if len(parts) < 4:
        return "", ""
    return parts[1], request.call.app.settings.trace_url.replace("{trace}", quote_url(parts[1], safe=""))


def _load_timeline(request: PageRequest) -> PageData:
    store = request.call.store
    job_id = UUID(request.path_params["id"]).bytes
    row = store.insights.job(job_id)
    return {
        "timeline": timeline(related_job_rows(store.insights, job_id), store.now()),
        "chord": row and summarize_failed_chord(store, row),
    }


def _load_deliveries(request: PageRequest) -> PageData:
    """Load the webhook deliveries about this job."""
    if not request.may("webhooks.deliveries"):
        return {"messages": []}
    return {
        "messages": request.read("webhooks.deliveries", job=request.path_params["id"], limit=MAX_DELIVERIES).deliveries
    }


def _total_usage(usage: list[UsageEntry]) -> str:
    """Format the job's total costs and consumed quantities, such as tokens, over all its runs."""
    sums: dict[str, Decimal] = defaultdict(Decimal)
    for entry in usage:
        sums[entry.unit] += entry.amount
    return spent_text(sums)


def _load_explanation(request: PageRequest) -> PageData:
    explanation = request.read("jobs.why", id=request.path_params["id"]) if request.may("jobs.why") else None
    return {"why": to_output(explanation)["why"] if explanation else []}


def job_history(job: JobInfo, attempts: list[AttemptInfo], note: JobNote) -> list[HistoryEntry]:
    """Return the job's history from its enqueueing until now, oldest first."""
    noun = "run" if note.is_flow else "attempt"
    entries = [HistoryEntry(at=job.created_at, state="ready", title="Enqueued", detail=f"for queue {job.queue}")]
    if len(attempts) > MAX_ATTEMPTS_SHOWN:
        left_out = f"{len(attempts) - MAX_ATTEMPTS_SHOWN:,} earlier attempts are not shown"
        entries.append(
            HistoryEntry(at=attempts[-MAX_ATTEMPTS_SHOWN].started_at, state="waiting", title="…", detail=left_out)
        )
    for attempt in attempts[-MAX_ATTEMPTS_SHOWN:]:
        entries += _attempt_entries(attempt, noun)
    if job.state == "running" and job.started_at:
        entries.append(
            HistoryEntry(
                at=job.started_at, state="running", title=f"Started on {job.worker}", detail=f"{noun} {job.claims}"
            )
        )
    if job.state == "scheduled" and job.run_at:
        entries.append(HistoryEntry(at=job.run_at, state="scheduled", title=note.due_label.capitalize(), detail=""))
    if job.state in ("dead", "cancelled") and job.ended_at:
        title = "Dead" if job.state == "dead" else "Cancelled"
        error = "" if attempts and attempts[-1].error == job.error else line(job.error)
        entries.append(HistoryEntry(at=job.ended_at, state=job.state, title=title, detail=error))
    return entries


def _attempt_entries(attempt: AttemptInfo, noun: str) -> list[HistoryEntry]:
    outcome = attempt.outcome
    succeeded = outcome == "success"
    state = "succeeded" if succeeded else "lost" if outcome == "lost" else "retrying"
    title = "Succeeded" if succeeded else _OUTCOME_LABELS.get(outcome, f"Ended: {outcome}")
    error = line(attempt.error)
    # Omit the error of a failed flow step from the history, because the page's timeline shows it beside that step.
    if is_step_failure(error):
        title, error = "A step failed", ""
    duration = seconds(attempt.seconds)
    began = f"Started on {attempt.worker or 'an unknown worker'}"
    ended = " · ".join(filter(None, (f"after {duration}", error)))
    return [
        HistoryEntry(at=attempt.started_at, state="running", title=began, detail=f"{noun} {attempt.claim}"),
        HistoryEntry(at=attempt.ended_at, state=state, title=title, detail=ended),
    ]


def _dead_letter(request: PageRequest, job: JobInfo) -> Any:
    """Return the job's dead letter, or None if it has none or the user may not see it."""
    if job.state != "dead" or not request.may("dead.show"):
        return None
    try:
        return request.read("dead.show", id=str(job.id))
    except NotFound:
        return None


def _lease_status(request: PageRequest, job: JobInfo) -> LeaseStatus | None:
    """Return the status of a running job's lease, or None."""
    if job.state != "running" or not (request.may("leases.list") and request.may("workers.list")):
        return None
    leases = [lease for lease in request.read("leases.list", limit=1_000).leases if lease.job_id == job.id]
    return next(iter(lease_statuses(leases, request.read("workers.list").workers, request.call.store.now())), None)


def _load_chunk(request: PageRequest) -> PageData:
    """Load the jobs that were passed to the same call as this one: the first, and the ones around this job."""
    insights = request.call.store.insights
    job_id = UUID(request.path_params["id"]).bytes
    items = _chunk_items(request, job_id) if request.may("jobs.list") else []
    if not items:
        return {"chunk": [], "chunk_size": 0}
    start = max(0, min(items.index(job_id) - MAX_CHUNK_ITEMS // 2, len(items) - MAX_CHUNK_ITEMS))
    shown = [items[0], *items[start + 1 : start + MAX_CHUNK_ITEMS]]
    rows = insights.jobs_by_id(shown)
    return {
        "chunk": [(JobInfo.of(rows[item]), item == items[0]) for item in shown if item in rows],
        "chunk_size": len(items),
    }


def _chunk_items(request: PageRequest, job_id: bytes) -> list[bytes]:
    store = request.call.store
    job = store.insights.job(job_id)
    if job is None or not job.epoch:
        return []
    if job.state is State.RUNNING and job.started_at:
        return store.insights.chunk_of(job_id, job.task, job.started_at, store.now())
    last = store.insights.attempts(job_id)[-1:]
    return store.insights.chunk_of(job_id, job.task, last[0].started_at, last[0].ended_at) if last else []


def enqueue_snippets(job: JobInfo, args: Any) -> dict[str, str]:
    """Return curl and Python snippets that enqueue the same job, with its arguments redacted as on the page."""
    body = json.dumps({"task": job.task, "queue": job.queue, "args": args}, ensure_ascii=False, default=str)
    curl = (
        'curl -X POST {origin}/api/v1/jobs \\\n  -H "Authorization: Bearer $RELET_TOKEN" \\\n'
        f"  -H 'Content-Type: application/json' \\\n  -d {quote(body)}"
    )
    arguments = cast("dict[str, Any]", args) if isinstance(args, dict) else {}
    python = f"app.enqueue_by_name({job.task!r}, {arguments!r}, queue={job.queue!r})"
    return {"curl": curl, "python": python}


PAGES = (
    Page(
        "job",
        "/jobs/{id}",
        "Job",
        "jobs.show",
        load_page,
        panels={
            "why": _load_explanation,
            "steps": load_steps_panel,
            "timeline": _load_timeline,
            "messages": _load_deliveries,
            "chunk": _load_chunk,
        },
        parent="jobs",
        live=("facts", "saved", "history", "logs", "attempts"),
    ),
)
