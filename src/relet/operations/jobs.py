"""Operations that list, search, show, enqueue, cancel and delete jobs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

import msgspec
from msgspec.structs import replace

from relet.errors import Refused, UsageError
from relet.formats.duration import to_us
from relet.formats.ids import as_uuid, id_or_none
from relet.formats.moment import from_at, from_at_or_none
from relet.formats.suggest import find_task
from relet.job.state import State
from relet.job.steps import PUBLISHED_NAME, checked_name
from relet.operations.bulk import Cancellations, Changes
from relet.operations.cancels import choice_of, require_choice
from relet.operations.direct_changes import change_matching, change_one, run_for_many, run_for_one
from relet.operations.matching import (
    FIRST_PAGE_SIZE,
    PAGE_CHARS,
    JobQuery,
    Page,
    build_matcher,
    loaded_chars,
    possible_states,
    scan_jobs,
    scan_states,
)
from relet.operations.operation import Id, Ids, Input, Invocation, Name, Note, PageSize, act, query
from relet.operations.perform import check_permission
from relet.operations.selection import ManyJobs, OneJob, require_job
from relet.operations.shown_values import newest_values, shown_value
from relet.operations.streams import newest_parts
from relet.records.formatting import parse_point_in_time, plural
from relet.records.jobs import (
    AttemptInfo,
    BondInfo,
    Cancellation,
    EnqueuedJob,
    JobChange,
    JobInfo,
    LogEntry,
    StreamPart,
    UsageEntry,
    ValueInfo,
)
from relet.records.record import Record, WholeValue
from relet.runtime.clock import SECOND
from relet.store.port.flows import ValueKey
from relet.store.port.page import next_id
from relet.store.port.rows import JobFilter, JobRow
from relet.store.port.store import Store

SCAN_TIME_LIMIT_US = SECOND
LOG_LINES = 500


SEARCH_WINDOW = 1_000
MAX_SEARCH_RESULTS = 50
"""A search has no index, so it stops after a second or after finding this many jobs."""


class ListJobs(JobQuery):
    """Filters and paging for the list of jobs."""

    before: Id | None = None
    """The `next` cursor of the previous page."""
    limit: PageSize = 50


class JobPage(Record, frozen=True):
    """A page of jobs, newest first.

    To get the next page, pass the value of `next` as the parameter `before`. `next` is null on the last page.

    A short page is not always the last. A page ends early once its arguments and results have several megabytes. A
    filtered search stops after one second, and `back_to` then shows how far back it got. The child jobs of a flow are
    listed at their flow's time, and a scheduled run at its due time, so follow `next` to find every recent job.
    """

    jobs: list[JobInfo]
    back_to: datetime | None
    next: UUID | None


@query("jobs.list", "/jobs")
def ls(call: Invocation, params: ListJobs) -> JobPage:
    """List jobs, newest first."""
    matcher = build_matcher(lambda: call.store, params)
    state = matcher.store_filter.state
    states = possible_states(params)
    before = id_or_none(params.before)
    first_size = min(params.limit, FIRST_PAGE_SIZE)
    if state is None and 0 < len(states) < len(State):
        pages = scan_states(call.store, matcher, states, before, first_size)
    else:
        pages = scan_jobs(call.store, matcher, state, before, first_size)
    found, after = _fill_page(call, pages, params.limit)
    back_to = None if after is None or _is_full(found, params.limit) else call.store.insights.job(after)
    return JobPage(
        jobs=[JobInfo.of(row) for row in found],
        back_to=None if back_to is None else from_at(back_to.created_at),
        next=None if after is None else UUID(bytes=after),
    )


def _fill_page(call: Invocation, pages: Iterator[Page[JobRow]], limit: int) -> tuple[list[JobRow], bytes | None]:
    """Scan for at most a second. Return up to `limit` jobs, and the id at which to continue (None at the end)."""
    until = call.app.clock.steady() + SCAN_TIME_LIMIT_US
    found = list[JobRow]()
    for page in pages:
        found += page.rows[: limit - len(found)]
        call.report_progress(searched=page.searched)
        if _is_full(found, limit):
            return found, found[-1].id
        if call.app.clock.steady() > until:
            return found, page.before
    return found, None


def _is_full(found: Sequence[JobRow], limit: int) -> bool:
    return len(found) == limit or sum(map(loaded_chars, found)) > PAGE_CHARS


class ShowJob(OneJob):
    """The id of one job, and the number of its log lines to include."""

    logs: int = LOG_LINES
    """The maximum number of log lines, counted from the first."""


class ShownJob(Record, frozen=True):
    """A job with its history."""

    job: JobInfo
    parents: list[BondInfo]
    children: list[BondInfo]
    attempts: list[AttemptInfo]
    logs: list[LogEntry]
    usage: list[UsageEntry]
    values: list[ValueInfo] = msgspec.field(default_factory=list[ValueInfo])
    """The newest 100 of the job's published values and checkpoints."""
    stream: list[StreamPart] = msgspec.field(default_factory=list[StreamPart])
    """The job's streamed text, in order. Beyond about a million characters, the first parts are left out."""


@query("jobs.show", "/jobs/{id}")
def show(call: Invocation, params: ShowJob) -> ShownJob:
    """Show one job with its attempts, log lines, usage, published values, checkpoints and streamed text."""
    row = require_job(call.store, params.id)
    insights = call.store.insights
    return ShownJob(
        job=JobInfo.of(row),
        parents=[BondInfo.of(edge, parent=True) for edge in insights.parents(row.id)],
        children=[BondInfo.of(edge, parent=False) for edge in insights.children(row.id)],
        attempts=[AttemptInfo.of(attempt) for attempt in insights.attempts(row.id)],
        logs=[LogEntry.of(line) for line in insights.logs(row.id, (0, -1), params.logs)],
        usage=[UsageEntry.of(usage) for usage in insights.usage(row.id)],
        values=list(newest_values(insights, row.id)),
        stream=newest_parts(insights, row.id),
    )


class ReadValue(OneJob):
    """The id of a flow, and the name of a value that it publishes."""

    name: str


class PublishedValue(Record, frozen=True):
    """The latest value that a flow has published under a name."""

    value: WholeValue
    published_at: datetime | None
    """Null if the flow has not published this value."""
    state: State
    """The flow's state. Once it has ended, a missing value will not come."""


@query("jobs.read", "/jobs/{id}/values/{name}")
def read(call: Invocation, params: ReadValue) -> PublishedValue:
    """Read a value that a flow has published. Secrets in it are hidden, as in a result."""
    job = require_job(call.store, params.id)
    key = ValueKey(job.id, PUBLISHED_NAME, checked_name(params.name, "The name of a value"))
    for info in map(shown_value, call.store.insights.values([key])):
        return PublishedValue(info.value, info.saved_at, job.state)
    return PublishedValue(None, None, job.state)


class EnqueueJob(Input):
    """The job to enqueue: its task's name, its arguments and its options."""

    task: Name
    """The task's name. Its last part is enough, such as "charge" for "shop.charge"."""
    by_name: bool = False
    """Enqueue the task under exactly this name, without checking that this server knows it.

    Use this for a task whose code is not on this server. It is the default if the server has no tasks at all.
    """
    args: dict[str, Any] = msgspec.field(default_factory=dict[str, Any])
    """Arguments by parameter name."""
    queue: Name | None = None
    priority: int | str | None = None
    delay: str | float | None = None
    at: str | None = None
    unique: str | None = None
    on_conflict: str | None = None
    debounce: str | float | None = None
    max_wait: str | float | None = None
    rerun: bool | None = None
    expires: str | float | None = None
    deadline: str | float | None = None
    timeout: str | float | None = None
    max_attempts: int | None = None
    tags: dict[str, str] | None = None
    requires: dict[str, str | int | float | bool] | None = None
    """The capabilities that a worker must offer to run the job."""
    customer: str | None = None
    """The id of the job's customer, or a template such as "{customer_id}"."""
    fair_by: str | None = None
    """The older name of `customer`."""
    order: str | None = None
    """The job's order key. Jobs with the same order key run one at a time, in order.

    It may be a template such as "account:{account_id}", which is filled in from the arguments.
    """
    order_on_dead: str | None = None
    notify: str | None = None
    """A URL that receives a webhook when the job finishes."""
    after: Ids | None = None
    """The ids of jobs and batches that must finish first."""
    on_dep_failure: str | None = None


@act("jobs.enqueue", "/jobs", status=201, repeatable=True)
def enqueue(call: Invocation, params: EnqueueJob) -> EnqueuedJob:
    """Enqueue a job by the name of its task.

    With an Idempotency-Key, repeating the request creates no second job, even if the first response was lost.
    """
    declared: Mapping[str, Any] = {} if params.by_name else call.app.tasks
    task = find_task(declared, params.task).name if declared else params.task
    options = enqueue_options(params, call.app.clock.now())
    known = call.app.tasks.get(task)
    if params.on_conflict == "supersede" and (known is None or known._spec.on_conflict != "supersede"):
        check_permission(cancel, call.visitor)  # The caller, and not the task, has chosen to cancel other jobs.
    # A repeated request has the same `job_id`, and so creates no second job.
    job = call.enqueue(task, params.args, job_id=UUID(bytes=call.job_id), **options)
    call.audit.done = int(job.created)
    return EnqueuedJob(job.id, task, job.created)


def enqueue_options(params: EnqueueJob, now: int) -> dict[str, Any]:
    """Return the enqueue options that are set in the input. The app validates them."""
    fields = msgspec.structs.asdict(params)
    options = {
        name: fields[name] for name in fields if name not in ("task", "by_name", "args") and fields[name] is not None
    }
    if params.at is not None:
        options["at"] = parse_point_in_time(params.at, now, name="at", future=True)
    if params.after is not None:
        options["after"] = [as_uuid(parent) for parent in params.after]
    return options


class CancelJob(OneJob):
    """The job to cancel."""

    reason: Note = ""
    grace: str | float | None = None
    """The time that a running job is given to stop by itself before it is stopped forcibly."""
    keep_steps: bool = False
    """Undo no flow. This also cancels every flow above the job, and their child jobs at any depth.

    Jobs from `flow.start` go on, and an undo that is already due still runs.
    """


@act("jobs.cancel", "/jobs/{id}/cancel", can_rehearse=True)
def cancel(call: Invocation, params: CancelJob) -> Cancellation:
    """Cancel one job. A pending job is cancelled at once, and a running job within a second plus its grace period."""
    row = require_job(call.store, params.id)
    flows = "keep" if params.keep_steps else ""
    run = run_for_one(call, "cancel", row, note=params.reason, grace_us=_grace_us(call, params.grace), flows=flows)
    result = change_one(call, run, row, Cancellation)
    return replace(result, also_cancelled=len(run.reached - {row.id}))


def _grace_us(call: Invocation, grace: str | float | None) -> int:
    return call.app.settings.cancel_grace_us if grace is None else to_us(grace, name="grace")


class CancelJobs(ManyJobs):
    """The unfinished jobs to cancel, selected by filters or ids."""

    reason: Note = ""
    grace: str | float | None = None
    keep_steps: bool = False
    """Undo no flow. This also cancels every flow above a selected job, and their child jobs at any depth.

    Jobs from `flow.start` go on, and an undo that is already due still runs.
    """
    undo_steps: bool | None = None
    """Also cancel the matching flows that have steps to undo, and reverse those steps."""
    spare_flows: bool | None = None
    """Leave those flows alone, without an error."""


@act("jobs.cancel-matching", "/jobs/cancel")
def cancel_many(call: Invocation, params: CancelJobs) -> Cancellations:
    """Cancel unfinished jobs, selected by filters or ids. With `dry_run`, only tell what that would do.

    Filters other than `unique` spare the flows that have steps to undo, and the jobs that those wait for. The request
    then fails after cancelling the rest, unless it has `undo_steps`, `keep_steps` or `spare_flows`.
    """
    grace_us = _grace_us(call, params.grace)
    run = run_for_many(call, "cancel", params, note=params.reason, grace_us=grace_us, flows=choice_of(params))
    result = change_matching(call, run, params, Cancellations)
    if not params.dry_run:
        require_choice(call, run.request, f"Cancelled {plural(result.done, 'other job')}.")
    return result


@act("jobs.delete", "/jobs/{id}", method="DELETE", can_rehearse=True)
def delete(call: Invocation, params: OneJob) -> JobChange:
    """Delete a job that succeeded or was cancelled, with its history."""
    row = require_job(call.store, params.id)
    result = change_one(call, run_for_one(call, "delete", row), row)
    if not result.done:
        raise Refused(f"Job {result.id} was not deleted: {result.why}.")
    return result


@act("jobs.delete-matching", "/jobs/delete")
def delete_many(call: Invocation, params: ManyJobs) -> Changes:
    """Delete succeeded or cancelled jobs, selected by filters or ids. With `dry_run`, only tell what that would do."""
    return change_matching(call, run_for_many(call, "delete", params), params)


class SearchJobs(JobQuery, kw_only=True):
    """A job search. At least one of `text` and `args` is required, and the other filters narrow the search."""

    before: Id | None = None
    """The `next` cursor of the previous response, to continue the search."""


class SearchPage(Record, frozen=True):
    """The jobs that a search found, newest first."""

    jobs: list[JobInfo]
    looked_at: int
    """The number of jobs that were scanned."""
    back_to: datetime | None
    """The search covered the jobs enqueued since this time, except for the children of older flows and late scheduled runs."""
    next: UUID | None
    """The job id at which to continue the search, or null if all jobs were scanned."""


@query("jobs.search", "/jobs/search")
def search(call: Invocation, params: SearchJobs) -> SearchPage:
    """Search jobs for a text in their task name, arguments or errors, newest first.

    Each request searches for at most a second.
    """
    matcher = build_matcher(lambda: call.store, params)
    text = params.text or max((condition.partition("=")[2] for condition in params.args or ()), key=len, default="")
    if not text:
        raise UsageError("There is nothing to search for. Give a text, or a filter on an argument such as user.id=42.")
    job_filter = matcher.store_filter
    until = call.app.clock.steady() + SCAN_TIME_LIMIT_US
    before = id_or_none(params.before)
    back_to = None
    looked_at = 0
    found: list[JobInfo] = []
    while len(found) < MAX_SEARCH_RESULTS:
        window = call.store.insights.search(text, before, SEARCH_WINDOW)
        encrypted_matches = set(call.store.find_encrypted(params.args or (), before, SEARCH_WINDOW))
        ids = sorted({*window.ids, *encrypted_matches}, reverse=True)
        rows = (row for job_id in ids for row in _job_if_matching(call.store, job_filter, job_id))
        found += map(JobInfo.of, filter(matcher.matches, rows))
        before = window.last
        back_to = window.last_at or back_to
        looked_at = looked_at + window.looked_at
        passed_since = (
            job_filter.created_after is not None and back_to is not None and back_to < job_filter.created_after
        )
        # A recent child job has an id beside that of its flow, however old the flow is.
        is_complete = before is None or (passed_since and call.store.insights.flow_window(before, 0) is None)
        if is_complete or call.app.clock.steady() > until:
            break
    return SearchPage(
        jobs=found,
        looked_at=looked_at,
        back_to=from_at_or_none(back_to),
        next=None if before is None else UUID(bytes=before),
    )


def _job_if_matching(store: Store, job_filter: JobFilter, job_id: bytes) -> list[JobRow]:
    """Return a list with this job if it passes the filter, or else an empty list."""
    return store.insights.jobs(replace(job_filter, before=next_id(job_id), least=job_id, limit=1))
