"""Select the jobs for an action (by one id, several ids, or filters), and report the result for each."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Annotated, Any, NamedTuple, TypeVar

import msgspec
from msgspec import Struct

from relet.errors import NotFound, UsageError
from relet.formats.ids import as_uuid, id_text
from relet.formats.moment import from_at_or_none
from relet.job.state import State
from relet.job.steps import UNDO_SUFFIX
from relet.operations import bulk
from relet.operations.bulk import Changes, Part
from relet.operations.matching import JobQuery, Matcher, build_matcher
from relet.operations.operation import Id, Ids, Input, Invocation
from relet.operations.scan import Page, scan_jobs
from relet.records.jobs import Change
from relet.store.port.rows import JobRow
from relet.store.port.store import Store

T = TypeVar("T")

Cursor = Annotated[str, msgspec.Meta(pattern=f"^({'|'.join(State)}):([0-9a-f]{{32}})?$")]
"""A position in the search of a bulk change: a state, and the job id below which the search of that state continues."""
Step = Callable[[bytes], State | None]
"""A function that changes one job and returns the state that the job had before, or None if it does not exist."""
BatchStep = Callable[[list[bytes]], Mapping[bytes, State | None]]
"""A function that changes many jobs in one transaction. It returns each job's previous state, or None if missing."""


class OneJob(Input):
    """The id of one job."""

    id: Id


class ManyJobs(JobQuery, kw_only=True):
    """The jobs for an action: the jobs in `ids`, or all jobs that match the filters."""

    ids: Ids | None = None
    all: bool = False
    """Select all jobs. Required when there are neither ids nor filters."""
    dry_run: bool = False
    cursor: Cursor | None = None
    """The `next` of a response that ran out of time, to continue its search."""


class SelectedJob(NamedTuple):
    """A selected job. `row` is None if no job has this id."""

    id: bytes
    row: JobRow | None


class StateRule(Struct, frozen=True):
    """The job states in which an action such as cancel is allowed, with the messages for changed and refused jobs."""

    states: Sequence[State]
    """The states that a job may be in for an action such as cancel.

    Jobs are processed state by state, in this order.
    """
    did: str
    refusal_text: str
    """The message for a job whose state is not in `states`. `{}` is replaced with the job's state."""
    text_by_state: Mapping[State, str] = {}
    """The message to show for a job in a particular state, in place of the default success or refusal message."""

    def result(self, job_id: bytes, state: State | None) -> Change:
        """Build the result of an action, such as cancel, on one job. It is a refusal if the job's `state` did not allow
        the action.
        """
        if state is None or state not in self.states:
            return self.refusal(job_id, state)
        return bulk.done(id_text(job_id), self.text_by_state.get(state, self.did), state)

    def preview(self, job: SelectedJob) -> Change:
        """Return the result of a dry run for this job."""
        state = job.row and job.row.state
        return bulk.refused(id_text(job.id), "", state) if state in self.states else self.refusal(job.id, state)

    def refusal(self, job_id: bytes, state: State | None) -> Change:
        """Return a result that explains why a job in this state cannot be changed, for example cancelled or retried."""
        why = (
            "there is no such job" if state is None else self.text_by_state.get(state, self.refusal_text).format(state)
        )
        return bulk.refused(id_text(job_id), why, state and state.value)


def change_one(call: Invocation, job_id: str, rule: StateRule, change: Step) -> Change:
    """Apply `change` to one job. Raises UsageError if the id is invalid, and NotFound if there is no such job."""
    row = require_job(call.store, job_id)
    call.audit.was = _audit_snapshot(row)
    result = rule.result(row.id, change(row.id))
    call.audit.done = int(result.done)
    if result.done:
        current = call.store.insights.job(row.id)
        call.audit.became = current and _audit_snapshot(current)
    return result


def change_many(
    call: Invocation,
    params: ManyJobs,
    rule: StateRule,
    change: BatchStep,
    *,
    spare_undo: bool = False,
    in_order: bool = False,
) -> Changes:
    """Call the function `change` on the selected jobs, a few hundred per transaction.

    - `in_order`: change the oldest jobs first.
    - `spare_undo`: skip undo jobs, which reverse the steps of failed flows. An undo job is still changed if the user
      has selected it by id or by task name.
    """
    selected = select_jobs(call, params, rule)
    if spare_undo and params.ids is None and not params.task:
        selected = (
            Part([job for job in part.items if not is_undo(call.store, job.row)], part.cursor) for part in selected
        )
    if in_order:
        selected = bulk.in_parts(oldest_first(selected))

    def change_batch(batch: list[SelectedJob]) -> Iterator[Change]:
        job_ids = [job.id for job in batch]
        states = change(job_ids)
        return (rule.result(job_id, states.get(job_id)) for job_id in job_ids)

    return bulk.apply_in_batches(call, selected, change_batch, rule.preview, dry_run=params.dry_run)


def is_undo(store: Store, row: JobRow | None) -> bool:
    """Return whether this job's purpose is to undo the finished steps of a failed or cancelled flow."""
    flow = store.insights.flow(row.id) if row is not None and row.task.endswith(UNDO_SUFFIX) else None
    return flow is not None and flow.undoes is not None


def change_each(call: Invocation, params: ManyJobs, rule: StateRule, change: Step) -> Changes:
    """Apply `change` to the selected jobs, one per transaction."""

    def change_job(job: SelectedJob) -> Change:
        return rule.result(job.id, change(job.id))

    selected = select_jobs(call, params, rule)
    return bulk.apply_to_each(call, selected, change_job, rule.preview, dry_run=params.dry_run)


def select_jobs(call: Invocation, params: ManyJobs, rule: StateRule) -> Iterator[Part[SelectedJob]]:
    """Return the selected jobs. Raises UsageError if the input has no ids, filters or `all`."""
    bulk.require_selection(params, JobQuery)
    if params.ids is None:
        return _matching_jobs(call, build_matcher(lambda: call.store, params), rule.states, params.cursor)
    # All ids are parsed first, so that an invalid id fails the call before anything is changed.
    job_ids = dict.fromkeys([as_uuid(text).bytes for text in params.ids])
    rows = call.store.insights.jobs_by_id(list(job_ids))
    return bulk.in_parts([SelectedJob(job_id, rows.get(job_id)) for job_id in job_ids])


def oldest_first(parts: Iterable[Part[SelectedJob]]) -> list[SelectedJob]:
    """Sort jobs oldest first, so that they keep their order when an action requeues them.

    Arguments, results and errors are dropped from the rows to save memory.
    """
    jobs = (job for part in parts for job in part.items)
    rows = {job.id: job.row and job.row._replace(args="", result=None, error=None) for job in jobs}
    return [SelectedJob(job_id, rows[job_id]) for job_id in sorted(rows)]


def _matching_jobs(
    call: Invocation, matcher: Matcher, states: Sequence[State], cursor: str | None
) -> Iterator[Part[SelectedJob]]:
    """Yield the matching jobs, state by state. A job that changes state during the scan may be yielded twice."""
    states = [state for state in states if matcher.store_filter.state in (None, state)]
    before = None
    if cursor is not None:
        first, before = read_cursor(cursor, states)
        states = states[states.index(first) :]
    for state in states:
        for part in parts_of(call, scan_jobs(call.store, matcher, state, before), state, before):
            yield Part([SelectedJob(row.id, row) for row in part.items], part.cursor)
        before = None


def parts_of(call: Invocation, pages: Iterable[Page[T]], state: State, before: bytes | None) -> Iterator[Part[T]]:
    """Give each page of a scan that began at `before` the cursor that finds it again, and report the progress."""
    for page in pages:
        call.report_progress(searched=page.searched)
        yield Part(page.rows, f"{state}:{(before or b'').hex()}")
        before = page.before


def read_cursor(cursor: str, states: Sequence[State]) -> tuple[State, bytes | None]:
    """Return the state and the id of a `Cursor`. Raises UsageError if the action does not search that state."""
    state, _, before = cursor.partition(":")
    if state not in states:
        raise UsageError(
            "This cursor belongs to another request, so nothing was done. Repeat that request with it, or omit it."
        )
    return State(state), bytes.fromhex(before) or None


def require_job(store: Store, text: str) -> JobRow:
    """Return the job with this id. Raises UsageError if the id is invalid, and NotFound if there is no such job."""
    job_id = as_uuid(text).bytes
    row = store.insights.job(job_id) or store.insights.job_by_alias(job_id)
    if row is None:
        raise NotFound(f"There is no job {text}. If it finished long ago, it may have been deleted.")
    return row


def _audit_snapshot(row: JobRow) -> dict[str, Any]:
    return {"state": row.state, "priority": row.priority, "due": from_at_or_none(row.run_at)}
