"""Operations on bulk actions. A bulk action applies one change to all jobs that match a query.

It can be previewed first, reports its progress, and can be undone.
"""

from __future__ import annotations

from shlex import quote
from typing import Annotated, Literal
from uuid import UUID

import msgspec
from msgspec.structs import asdict, replace

from relet.errors import NotFound, Refused, StoreError
from relet.formats.envelope import key_of
from relet.formats.field_errors import field_error
from relet.formats.ids import as_uuid, id_or_none, id_text
from relet.formats.moment import from_at, from_at_or_none, time_text
from relet.job.job import to_priority
from relet.operations import bulk
from relet.operations.bulk_preview import note_spared_flows, preview_of
from relet.operations.bulk_steps import backup_of, encode_request, request_of, snapshot_of, step, with_visibility
from relet.operations.cancels import choice_of, require_choice
from relet.operations.change_run import ChangeRequest
from relet.operations.guessed_customers import refuse_guess
from relet.operations.matching import JobQuery, build_matcher, up_to
from relet.operations.operation import Id, Ids, Input, Invocation, PageSize, act, query
from relet.operations.perform import Forbidden
from relet.operations.selection import ids_in
from relet.operations.verbs import VERBS, BulkVerb, verb_of
from relet.operations.visitor import Role
from relet.operations.webhook_queue import search_sparing_deliveries
from relet.records.admin import BulkAction, BulkJob, BulkPreview
from relet.records.formatting import parse_due_time, parse_past_time
from relet.records.jobs import JobInfo
from relet.records.record import Record
from relet.rules.monitoring.search import TIME_FIELDS
from relet.runtime.clock import MS, SECOND, pause
from relet.store.port.admin import BulkRow
from relet.store.port.store import Store

FOREGROUND_TIME_US = SECOND
"""How long the request that starts a bulk action works on it before returning.

Most actions finish within this time. Workers do any remaining work in the background.
"""
WAIT_US = 20 * MS
"""The time to sleep before checking again while another process is working on the bulk action."""
PREVIEW_TIME_LIMIT_US = 6 * SECOND


class StartBulk(JobQuery, kw_only=True):
    """The change to make, and the jobs to apply it to, selected by filters or ids."""

    verb: BulkVerb
    """The change to make.

    `delete` normally removes succeeded and cancelled jobs. It removes dead letters only if the filters ask for dead
    jobs.
    """
    ids: Ids | None = None
    """The ids of the jobs to change. The only filter that may be combined with them is `state`."""
    all: bool = False
    """Select all jobs. Required when there are neither ids nor filters."""
    due: str | float | None = None
    """The new due time for `snooze`: a duration from now, an ISO 8601 time, or "now"."""
    priority: int | str | None = None
    """The new priority for `prioritize`."""
    note: Annotated[str, msgspec.Meta(max_length=2_000)] = ""
    """The reason for the action.

    When jobs are cancelled or dead letters are resolved, this text is stored with each of them.
    """
    as_of: str | None = None
    """The `at` time from a preview's result. Pass it to select the same jobs as that preview did.

    Durations in the filters then count back from this time, and jobs that were enqueued or have ended later are
    excluded.
    """
    dependents: bool = False
    """For `retry`, also restore the jobs that were cancelled because of the failure."""
    undo_steps: bool | None = None
    """For `cancel`, also cancel the matching flows that have steps to undo, and reverse those steps."""
    keep_steps: bool | None = None
    """Also cancel those flows, with every flow above them and their child jobs at any depth, but keep their steps."""
    spare_flows: bool | None = None
    """Leave those flows alone, without an error."""


class OneBulk(Input):
    """The id of one bulk action."""

    id: Id


class ListBulk(Input):
    """The maximum number of bulk actions to list."""

    limit: PageSize = 20


class ListBulkJobs(OneBulk):
    """The input for listing the jobs of a bulk action: a filter on each job's outcome, and paging."""

    outcome: Literal["pending", "done", "skipped", "undone", "kept"] = "done"
    after: Id | None = None
    limit: PageSize = 50


class BulkList(Record, frozen=True):
    """Bulk actions, newest first."""

    actions: list[BulkAction]


class BulkJobPage(Record, frozen=True):
    """A page of the jobs of a bulk action, oldest first. Pass `next` as `after` to get the next page."""

    jobs: list[BulkJob]
    next: UUID | None


@query("bulk.preview", "/bulk/preview", role=Role.OPERATOR)
def preview(call: Invocation, params: StartBulk) -> BulkPreview:
    """Tell what a bulk action would do, by making its changes and rolling them back. Includes up to three examples."""
    now = call.store.now()
    return preview_of(call, with_visibility(call.store, _build_request(call, params, now)), now, PREVIEW_TIME_LIMIT_US)


@act("bulk.start", "/bulk", status=202, repeatable=True)
def start(call: Invocation, params: StartBulk) -> BulkAction:
    """Start a bulk action on all matching jobs. Work that is not done within a second continues in the background.

    A cancel by filters other than `unique` spares the flows that have steps to undo, and the jobs that those wait for.
    The request then fails after starting the action, unless it has `undo_steps`, `keep_steps` or `spare_flows`.
    """
    now = call.store.now()
    request = _build_request(call, params, now)
    _check_scope(call, request)
    note_spared_flows(call, with_visibility(call.store, request), now)
    action = begin(call, replace(request, confirmed=None if call.confirmed is None else call.confirmed.packed))
    _audit_action(call, action, action.done)
    require_choice(call, request, f"Bulk action {action.id} cancels the other jobs.")
    return action


def begin(call: Invocation, request: ChangeRequest) -> BulkAction:
    """Save a new bulk action with `call.job_id` as its id, and process its first batches of jobs."""
    call.store.begin_bulk(call.job_id, encode_request(with_visibility(call.store, request)), call.by)
    return _run_first_steps(call, call.job_id)


@query("bulk.list", "/bulk")
def ls(call: Invocation, params: ListBulk) -> BulkList:
    """List bulk actions, newest first."""
    return BulkList([_record(call.store, row) for row in call.store.insights.bulk_actions(params.limit)])


@query("bulk.show", "/bulk/{id}")
def show(call: Invocation, params: OneBulk) -> BulkAction:
    """Show the progress of a bulk action."""
    return _record(call.store, _require_row(call.store, params.id))


@query("bulk.jobs", "/bulk/{id}/jobs")
def jobs(call: Invocation, params: ListBulkJobs) -> BulkJobPage:
    """List the jobs of a bulk action, with their current state."""
    row = _require_row(call.store, params.id)
    insights = call.store.insights
    makes_copies = request_of(row).verb in ("cancel", "again")
    items: list[BulkJob] = []
    for item in insights.bulk_items(row.id, params.outcome, params.limit, id_or_none(params.after)):
        job = (insights.job(snapshot_of(item).copy_id) if makes_copies else None) or insights.job(item.job_id)
        items.append(BulkJob(UUID(bytes=item.job_id), item.why, job and JobInfo.of(job)))
    return BulkJobPage(items, items[-1].id if len(items) == params.limit else None)


@act("bulk.stop", "/bulk/{id}/stop")
def stop(call: Invocation, params: OneBulk) -> BulkAction:
    """Stop a bulk action after its current batch of jobs. The changes made so far remain, and can be undone."""
    row = _require_row(call.store, params.id)
    if not call.store.move_bulk(row.id, ("selecting", "running"), "stopped"):
        raise Refused(f"Bulk action {params.id} is not running, so it was not stopped.")
    return show.run(call, params)


@act("bulk.undo", "/bulk/{id}/undo", status=202)
def undo(call: Invocation, params: OneBulk) -> BulkAction:
    """Undo a bulk action.

    Undoing a cancel enqueues copies of the jobs and of their cancelled dependents, with new ids. Undoing a retry returns
    the jobs to the dead letters, unless they have started. Undoing a delete restores the jobs, except for flows, which
    have no backup.

    The copy of a job with `at_most_once` whose last run was cut short becomes a dead letter, instead of running.

    If a job's queue is closed to new jobs, the undo is refused or stops at that job. Repeat the undo when the queue is
    open again.
    """
    row = _require_row(call.store, params.id)
    request = request_of(row)
    _check_scope(call, request)
    if verb_of(request).undo is None:
        raise Refused(
            f"This bulk action cannot be undone. Its jobs were {verb_of(request).past}, and Relet cannot reverse that "
            "kind of change. Nothing was changed. If the action paused or throttled a customer's jobs, resume them "
            "with: relet customers resume"
        )
    if request.verb in ("cancel", "delete"):
        _require_restorable(call.store, row.id, enqueues=request.verb == "cancel")
    if not call.store.move_bulk(row.id, ("selecting", "running", "done", "stopped"), "undoing"):
        raise Refused(
            f"Bulk action {params.id} has already been undone, so it cannot be undone again. Nothing was changed."
        )
    action = _run_first_steps(call, row.id)
    _audit_action(call, action, action.undone)
    return action


def _audit_action(call: Invocation, action: BulkAction, changed: int) -> None:
    """Add the action's id to the audit entry, and the number of changed jobs unless the action is still running."""
    call.audit.done, call.audit.became = changed if action.ended_at else None, {"bulk_action": action.id}


def _require_restorable(store: Store, action_id: bytes, *, enqueues: bool) -> None:
    """Raise Refused if a bulk action cannot be undone now. Only its first jobs are checked.

    Restoring jobs needs their encryption key, although cancelling or deleting them does not. If the undo `enqueues`
    copies, their queue must also be open to new jobs.
    """
    queues: set[str] = set()
    available = (None, *(store.encryption.key_ids if store.encryption else ()))
    items = store.insights.bulk_items(action_id, "done", bulk.BATCH_SIZE)
    rows = store.insights.jobs_by_id([item.job_id for item in items])
    for item in items:
        job = rows.get(item.job_id)
        if (key_id := key_of(job.args if job else backup_of(item))) not in available:
            raise Refused(
                f"The jobs cannot be restored here, because their encryption key {key_id} is not in RELET_KEYS. "
                "Nothing was changed. Undo the action from a process that has this key."
            )
        if job is not None and enqueues:
            queues.add(job.queue)
    for queue in (store.insights.queue(name, 1) for name in sorted(queues)):
        if queue.closed_at is not None:
            raise Refused(
                f"The jobs cannot be restored now, because queue {queue.name!r} was closed by {queue.closed_by}. "
                f"Nothing was changed. Open it with `relet queues resume {quote(queue.name)}`, and undo the action again."
            )


def _check_scope(call: Invocation, request: ChangeRequest) -> None:
    """Raise Forbidden unless the caller has permission for this bulk action's kind of change, such as cancelling jobs.

    Without this check, a caller who may not cancel jobs could still do so by starting a bulk action.
    """
    if not call.visitor.may(scope := verb_of(request).scope, Role.OPERATOR):
        raise Forbidden(
            f"Your API token lacks the scope {scope}, which this bulk action requires. Nothing was done. Use a token "
            "that has this scope."
        )


def _build_request(call: Invocation, params: StartBulk, now: int) -> ChangeRequest:
    """Validate the input of a bulk action, and build the request to store. Raises UsageError if it is invalid.

    Times such as "18:00" are converted to absolute times now, because a process in another time zone may continue the
    action.
    """
    if params.ids is not None or (params.resolved is None and params.failed is None):
        bulk.require_selection(params if params.ids is None else replace(params, state=None), JobQuery)
    for verb, required_field in (("snooze", "due"), ("prioritize", "priority")):
        if params.verb == verb and getattr(params, required_field) is None:
            raise field_error(
                required_field,
                f"To {verb} jobs, give {required_field} in the request. That field is missing, so the bulk action was "
                "not started.",
                in_form='enter a time, a duration such as 2h, or "now".' if verb == "snooze" else "choose a priority.",
            )
    as_of = parse_past_time(params.as_of, now, name="as_of")
    times = {name: parse_past_time(getattr(params, name), as_of or now, name=name) for name in TIME_FIELDS}
    if as_of is not None:
        times["until"] = up_to(as_of, times["until"])
        if VERBS[params.verb].states[0].ended:
            times["ended_until"] = up_to(as_of, times["ended_until"])
    filters = {name: getattr(params, name) for name in JobQuery.__struct_fields__}
    job_query = replace(JobQuery(**filters), **{name: time_text(at) for name, at in times.items() if at is not None})
    build_matcher(lambda: call.store, job_query, now)
    if params.ids is None:
        refuse_guess(call, job_query, VERBS[params.verb].states)
    return ChangeRequest(
        params.verb,
        replace(job_query, search=search_sparing_deliveries(call, job_query)),
        ids_in(params.ids),
        params.note,
        run_at=parse_due_time(params.due, now, name="due")
        if params.verb == "snooze" and params.due is not None
        else None,
        priority=0 if params.priority is None else to_priority(params.priority),
        grace_us=call.app.settings.cancel_grace_us,
        dependents=params.dependents,
        flows=choice_of(params),
    )


def _run_first_steps(call: Invocation, action_id: bytes) -> BulkAction:
    """Process the first batches of jobs for a newly saved bulk action, and return its progress.

    If the store fails meanwhile, its error would suggest that nothing was written. The StoreError is therefore raised
    again with a note that the bulk action was saved.
    """
    try:
        return _run_steps_briefly(call, action_id)
    except StoreError as error:
        # Do not tell the user that the bulk action is stored if the user's own transaction has yet to commit it.
        if call.app._shared_store.transaction is not None:
            raise
        raise type(error)(
            f"Bulk action {id_text(action_id)} is stored, and workers will continue it. Do not start it again. This "
            f"database error occurred after it was stored: {error}"
        ) from error


def _run_steps_briefly(call: Invocation, action_id: bytes) -> BulkAction:
    until = call.app.clock.steady() + FOREGROUND_TIME_US
    # Limit the number of sleeps as well as the time, because a fake clock in tests does not advance.
    waits = FOREGROUND_TIME_US // WAIT_US
    while waits and call.app.clock.steady() < until and action_id in call.store.insights.open_bulk_actions():
        if not step(call.store, action_id, call.app.ids):
            pause(WAIT_US)
            waits -= 1
        call.yield_connection()
    return _record(call.store, _require_row(call.store, id_text(action_id)))


def _require_row(store: Store, text: str) -> BulkRow:
    rows = store.insights.bulk_actions(1, as_uuid(text, "bulk action").bytes)
    if not rows:
        raise NotFound(f"There is no bulk action {text}. If it finished long ago, it may have been deleted.")
    return rows[0]


def _record(store: Store, row: BulkRow) -> BulkAction:
    request = request_of(row)
    counts = store.insights.bulk_counts(row.id)
    done, skipped, undone, kept = (counts.get(name, 0) for name in ("done", "skipped", "undone", "kept"))
    conditions = {name: value for name, value in asdict(request.query).items() if value is not None}
    if store.encryption is not None and store.encryption.concealing:
        conditions = {"text": "[encrypted]"}
        request = replace(request, note="")
    return BulkAction(
        id=UUID(bytes=row.id),
        verb=request.verb,
        query=conditions if request.ids is None else {"ids": len(request.ids)},
        note=request.note,
        state=row.state,
        selected=sum(counts.values()),
        done=done + undone + kept,
        skipped=skipped,
        undone=undone,
        kept=kept,
        undoable=verb_of(request).undo is not None and done > 0 and row.state != "undoing",
        created_by=row.created_by,
        created_at=from_at(row.created_at),
        ended_at=from_at_or_none(row.ended_at),
    )
