"""Define the changes that a bulk action can make to jobs, and how to undo each."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from relet.errors import NotFound, Refused, UsageError
from relet.job.envelope import key_of
from relet.job.firing import KEPT_UP
from relet.job.ids import id_text
from relet.job.job import NewJob, ParentEnd, TimeLimits
from relet.job.state import State
from relet.operations.job_copy import copy_of, restored_copy_of
from relet.operations.matching import PENDING_STATES, JobQuery
from relet.runtime.clock import Ids
from relet.store.db.options import options_of
from relet.store.port.admin import DeadLetterFacts
from relet.store.port.dependencies import EdgeRow
from relet.store.port.rows import JobRow
from relet.store.port.store import Store

BulkKindName = Literal["cancel", "snooze", "prioritize", "retry", "resolve", "reopen", "again", "delete"]
FINISHED = (State.SUCCEEDED, State.CANCELLED)
MAX_TRANSACTION_CHARS = 2_000_000
"""The maximum size of the job data (copies or backups of jobs) that a bulk action writes in one transaction.

A cluster accepts at most 8 MB per transaction.
"""


class BulkRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """The stored description of a bulk action: the change to make, and the jobs to select.

    `verb` is a key of `BULK_KINDS`.
    """

    verb: str
    query: JobQuery
    ids: list[bytes] | None = None
    note: str = ""
    run_at: int | None = None
    priority: int = 0
    grace_us: int = 0
    hold: str = ""
    keys: tuple[str, ...] = ()
    """The ids of the encryption keys that were available to the process that started the action."""
    decrypts: bool = False
    """Whether the user who started the bulk action was allowed to see decrypted job data.

    Any process that continues the action applies the same restriction, so that it selects the jobs shown in the
    preview.
    """


class JobSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """The state of a job at the time a bulk action selected it."""

    epoch: int
    priority: int
    run_at: int | None
    copy_id: bytes
    """The id to use if the bulk action, or its undo, enqueues a copy of this job.

    It is chosen in advance so that repeating the work after a failure cannot create a second copy.
    """
    provisional: bool = False
    """Whether `copy_id` is a placeholder, to be replaced with a fresh id when the job is copied.

    This is true for jobs with an order key. Their copies need ids that sort in execution order, which ids chosen in
    advance do not.
    """
    letter: DeadLetterFacts | None = None
    """The job's dead letter, saved when the action retries the job so that an undo can restore it."""
    time_limits: TimeLimits | None = None
    """The job's expiry and deadline, saved when the action snoozes the job so that an undo can restore them."""


class Backup(msgspec.Struct, frozen=True):
    """The serialized database rows of a job that a bulk action deleted, kept so that an undo can restore the job.

    It is stored in the job's entry in the bulk action, where it replaces the earlier `JobSnapshot`.
    """

    rows: str


class BulkRun(NamedTuple):
    """The store connection, request and other context with which a bulk action changes one batch of jobs."""

    store: Store
    id: bytes
    request: BulkRequest
    by: str
    ids: Ids
    undo_data: dict[bytes, JobSnapshot | Backup]
    """The data needed to undo the change to each job, by job id. The change functions fill it in."""
    blocked: dict[bytes, str]
    """The jobs that an undo cannot restore for now, for example because their queue is closed, with the reasons.

    The undo then stops, and leaves these jobs for the next undo.
    """

    @property
    def reason(self) -> str:
        """The cancellation reason to store with the jobs that this bulk action cancels.

        It contains the action's id, so that the action can recognize which jobs it cancelled.
        """
        return f"{self.request.note or 'cancelled'} (bulk action {id_text(self.id)})"


Jobs = Sequence[tuple[JobRow, JobSnapshot]]
BulkChange = Callable[[BulkRun, Jobs], list[str]]
"""A function that changes jobs. For each job it returns the reason why it was not changed, or "" if it was."""


def _for_each_job(change: Callable[[BulkRun, JobRow, JobSnapshot], str]) -> BulkChange:
    def try_one(run: BulkRun, row: JobRow, snapshot: JobSnapshot) -> str:
        try:
            return change(run, row, snapshot)
        except (Refused, NotFound, UsageError) as error:
            return str(error)

    return lambda run, jobs: [try_one(run, row, snapshot) for row, snapshot in jobs]


def _refusal_unless(state: State | None, *allowed: State) -> str:
    return "" if state in allowed else f"it is {state or 'deleted'}"


def _cancel(run: BulkRun, jobs: Jobs) -> list[str]:
    prior_states = run.store.cancel_many([row.id for row, _ in jobs], run.reason, run.by, run.request.grace_us)
    current = run.store.insights.bulk_jobs(run.id, "pending", jobs[0][0].id, jobs[-1][0].id)

    def why_not(job_id: bytes) -> str:
        """Return "" if this bulk action cancelled the job, or else the reason why it did not.

        If two bulk actions cancel the same job, only the one named in the job's cancellation reason counts. Otherwise,
        undoing both actions would restore the job twice.
        """
        row = current.get(job_id)
        if row and any(run.reason in (text or "") for text in (row.error, row.cancel_asked)):
            return ""
        return _refusal_unless(prior_states[job_id], *PENDING_STATES, State.RUNNING) or "it was already being cancelled"

    return [why_not(row.id) for row, _ in jobs]


def _undo_cancel(run: BulkRun, jobs: Jobs) -> list[str]:
    """Undo cancellations by enqueuing a copy of each job.

    The original job must stay cancelled, because its cancellation may already have been reported elsewhere.
    """
    now = run.store.now()

    def restore(_run: BulkRun, row: JobRow, snapshot: JobSnapshot) -> str:
        if run.blocked:  # Restoring later jobs first would change the order of jobs that have an order key.
            return run.blocked.setdefault(row.id, next(iter(run.blocked.values())))
        if why := _why_not_restorable(run, row):
            return why
        try:
            return _enqueue_copy(run, restored_copy_of(row, _copy_id(run, row, snapshot), snapshot.run_at, now))
        except Refused as error:
            return run.blocked.setdefault(row.id, str(error))

    return _for_each_job(restore)(run, jobs)


def _why_not_restorable(run: BulkRun, row: JobRow) -> str:
    """Return why a copy cannot take the place of this job, or "" if it can."""
    if row.epoch and run.store.insights.steps(row.id):
        return "it is a flow that had started, and a copy would repeat its steps"
    if (fire := options_of(row.options).fire) is not None:
        schedule = run.store.insights.schedule(fire.schedule)
        if fire.cause == KEPT_UP or (schedule is not None and schedule.definition.overlap != "allow"):
            return f"it is a run of {fire.schedule}, and a copy could run at the same time as that schedule's next run"
    return _refusal_unless(row.state, State.CANCELLED) or _why_not_independent(run, row)


def _run_again(run: BulkRun, row: JobRow, snapshot: JobSnapshot) -> str:
    why = _refusal_unless(row.state, *FINISHED) or _why_not_independent(run, row)
    return why or _enqueue_copy(run, copy_of(row, _copy_id(run, row, snapshot)))


def _why_not_independent(run: BulkRun, row: JobRow) -> str:
    """Return how the job is tied to other jobs, which its copy would not be. Return "" if it is not."""
    if not all(_is_unique_key_predecessor(run, row, edge) for edge in run.store.insights.parents(row.id)):
        return "it depends on other jobs, which a copy would not wait for"
    if options_of(row.options).flow is not None:
        return "it is part of a flow, which would not wait for a copy"
    return ""


def _copy_id(run: BulkRun, row: JobRow, snapshot: JobSnapshot) -> bytes:
    # Copies of jobs with an order key need fresh, increasing ids, because later bulk actions sort them by id.
    # The ids that were assigned when the jobs were selected are in the wrong order (newest job first).
    if snapshot.provisional:
        snapshot = run.undo_data[row.id] = replace(snapshot, copy_id=run.ids.job(), provisional=False)
    return snapshot.copy_id


def _enqueue_copy(run: BulkRun, copy: NewJob) -> str:
    """Enqueue a copy. Return the reason why it was not enqueued, or "" if it was."""
    if copy.options.unique is not None:
        copy = replace(copy, options=replace(copy.options, copied_by=run.id.hex()))
    ((stored_id, _),) = run.store.enqueue([copy])
    return "" if stored_id == copy.id else _handle_unique_conflict(run, copy, stored_id)


def _is_unique_key_predecessor(run: BulkRun, row: JobRow, edge: EdgeRow) -> bool:
    """Return whether the job waited for this parent job only because both had the same unique key."""
    key = options_of(row.options).unique
    if key is None or (edge.name, edge.need) != (row.task, ParentEnd.END):
        return False
    parent = run.store.insights.job(edge.parent_id)
    return parent is not None and options_of(parent.options).unique == key


def _handle_unique_conflict(run: BulkRun, job: NewJob, holder_id: bytes) -> str:
    """Handle a job copy that could not be enqueued because another job has its unique key.

    If the other job is a copy that this bulk action made of an older job, enqueue the copy with `rerun`, so that the
    newer arguments still run. This is never done for a job with an order key.

    Returns the reason why no copy was made, or "" if one was.
    """
    holder = None if job.options.order is not None else run.store.insights.job(holder_id)
    if holder is None or options_of(holder.options).copied_by != run.id.hex() or holder.args == job.args:
        return f"job {id_text(holder_id)} has its unique key"
    ((stored_id, _),) = run.store.enqueue([replace(job, rerun=True)])
    return (
        "" if stored_id == job.id else f"the copy {id_text(stored_id)} has its unique key, and has taken its arguments"
    )


def _cancel_copies(run: BulkRun, jobs: Jobs) -> list[str]:
    prior_states = run.store.cancel_many(
        [snapshot.copy_id for _, snapshot in jobs], run.reason, run.by, run.request.grace_us
    )
    return [
        _refusal_unless(prior_states[snapshot.copy_id], *PENDING_STATES, State.RUNNING, State.CANCELLED)
        for _, snapshot in jobs
    ]


def _snooze(run: BulkRun, row: JobRow, snapshot: JobSnapshot) -> str:
    run.undo_data[row.id] = replace(snapshot, time_limits=options_of(row.options).time_limits)
    return _refusal_unless(run.store.snooze(row.id, run.request.run_at), *PENDING_STATES)


def _undo_snooze(run: BulkRun, row: JobRow, snapshot: JobSnapshot) -> str:
    """Undo a snooze by restoring the job's previous due time, expiry and deadline.

    A flow is made due now instead, because the event that it was waiting for may have arrived in the meantime. If not,
    the flow resumes waiting by itself.
    """
    run_at = None if run.store.insights.steps(row.id) else snapshot.run_at
    return _refusal_unless(run.store.snooze(row.id, run_at, snapshot.time_limits), *PENDING_STATES)


def _prioritize(run: BulkRun, row: JobRow, _snapshot: JobSnapshot) -> str:
    return _refusal_unless(run.store.prioritize(row.id, run.request.priority), *PENDING_STATES)


def _undo_prioritize(run: BulkRun, row: JobRow, snapshot: JobSnapshot) -> str:
    return _refusal_unless(run.store.prioritize(row.id, snapshot.priority), *PENDING_STATES)


def _retry(run: BulkRun, jobs: Jobs) -> list[str]:
    for row, snapshot in jobs:
        if dead := run.store.insights.dead_letter(row.id):
            run.undo_data[row.id] = replace(
                snapshot, letter=DeadLetterFacts(*(getattr(dead, name) for name in DeadLetterFacts._fields))
            )
    retried = frozenset(
        run.store.retry_many_dead([row.id for row, snapshot in jobs if row.epoch == snapshot.epoch], run.by)
    )

    def retry_one(_run: BulkRun, row: JobRow, snapshot: JobSnapshot) -> str:
        if row.epoch != snapshot.epoch:
            return "it has run again since it was selected"
        return "" if row.id in retried or run.store.retry_dead(row.id, None, run.by) else "it is not dead"

    return _for_each_job(retry_one)(run, jobs)


def _undo_retry(run: BulkRun, jobs: Jobs) -> list[str]:
    flows = {row.id for row, _ in jobs if run.store.insights.flow(row.id)}
    dead_again = run.store.undo_retries(
        [(row.id, snapshot.letter) for row, snapshot in jobs if snapshot.letter and row.id not in flows]
    )

    def why_not(row: JobRow) -> str:
        if row.id in flows:
            return "it is a flow, whose steps were reopened"
        return "it is cancelled" if row.state is State.CANCELLED else "it has started again"

    return ["" if row.id in dead_again else why_not(row) for row, _ in jobs]


def _resolve(run: BulkRun, row: JobRow, snapshot: JobSnapshot) -> str:
    if row.epoch != snapshot.epoch:
        return "it has run again since it was selected"
    letter = run.store.insights.dead_letter(row.id)
    note = run.request.note or (letter and letter.notes) or ""
    return "" if run.store.resolve_dead(row.id, True, run.by, note) else "it is not dead"


def _reopen(run: BulkRun, row: JobRow, snapshot: JobSnapshot) -> str:
    if row.epoch != snapshot.epoch:
        return "it has run again since it was selected"
    return "" if run.store.resolve_dead(row.id, False, run.by, "") else "it is not dead"


def _delete(run: BulkRun, row: JobRow, snapshot: JobSnapshot) -> str:
    if row.epoch != snapshot.epoch:
        return "it has run again since it was selected"
    backup = "" if run.store.insights.flow(row.id) else run.store.back_up(row.id)
    if len(backup) > MAX_TRANSACTION_CHARS:
        return "it is too large for a backup; delete it on its own"
    if row.state is State.DEAD:
        why = "" if run.store.delete_dead(row.id) else "it is not dead"
    else:
        why = _refusal_unless(run.store.delete_job(row.id), *FINISHED)
    if backup and not why:
        run.undo_data[row.id] = Backup(backup)
    return why


def _undo_delete_without_backup(_run: BulkRun, _row: JobRow, _snapshot: JobSnapshot) -> str:
    """Refuse to undo a deletion that has no backup. Deletions with a backup are undone by `restore_deleted`."""
    return "another job has its id"


def restore_deleted(run: BulkRun, job_id: bytes, backup: str) -> str:
    """Restore a deleted job from its backup. Return the reason if that failed, or "" on success."""
    if key_id := key_of(backup):
        return f"key {key_id} is not in RELET_KEYS"
    if not run.store.restore(job_id, backup):
        return "another job has its id"
    run.undo_data[job_id] = Backup("")
    return ""


def _hold(run: BulkRun, jobs: Jobs) -> list[str]:
    hold = next((candidate for candidate in run.store.insights.holds() if candidate.name == run.request.hold), None)
    if hold is None:
        return ["the customer was resumed"] * len(jobs)
    parked = (hold.blocks_job(row.args, row.options) and run.store.park(row.id, hold.name) for row, _ in jobs)
    return ["" if done else "it was not about to start" for done in parked]


class BulkKind(NamedTuple):
    """One kind of bulk action, such as cancel or retry."""

    past: str
    """The past participle for messages, as in "12 jobs cancelled"."""
    scope: str
    """The permission that the caller needs for this kind of bulk action, as the name of an operation."""
    states: Sequence[State]
    """The job states to which this kind of bulk action applies.

    They are scanned in this order, which follows a job's lifecycle, so that a job that advances during the scan is not
    missed.
    """
    do: BulkChange
    undo: BulkChange | None = None
    resolved: bool | None = None
    """The default filter for dead letters: True selects resolved ones, and False unresolved ones."""
    one_per_transaction: bool = False
    """Whether each job must be changed in its own transaction.

    Changing several jobs at once would lock the rows of limits and order keys in a different order than workers do,
    which risks deadlocks.
    """


_DEAD = (State.DEAD,)
BULK_KINDS: Mapping[str, BulkKind] = {
    "cancel": BulkKind("cancelled", "jobs.cancel-matching", (*PENDING_STATES, State.RUNNING), _cancel, _undo_cancel),
    "snooze": BulkKind(
        "rescheduled",
        "jobs.snooze-matching",
        PENDING_STATES,
        _for_each_job(_snooze),
        _for_each_job(_undo_snooze),
        one_per_transaction=True,
    ),
    "prioritize": BulkKind(
        "reprioritized",
        "jobs.prioritize-matching",
        PENDING_STATES,
        _for_each_job(_prioritize),
        _for_each_job(_undo_prioritize),
        one_per_transaction=True,
    ),
    "retry": BulkKind("retried", "dead.retry-matching", _DEAD, _retry, _undo_retry, resolved=False),
    "resolve": BulkKind(
        "resolved", "dead.resolve-matching", _DEAD, _for_each_job(_resolve), _for_each_job(_reopen), resolved=False
    ),
    "reopen": BulkKind(
        "reopened", "dead.resolve-matching", _DEAD, _for_each_job(_reopen), _for_each_job(_resolve), resolved=True
    ),
    "again": BulkKind("enqueued again", "jobs.run-again-matching", FINISHED, _for_each_job(_run_again), _cancel_copies),
    "delete": BulkKind(
        "deleted",
        "jobs.delete-matching",
        FINISHED,
        _for_each_job(_delete),
        _for_each_job(_undo_delete_without_backup),
        one_per_transaction=True,
    ),
    "hold": BulkKind("put on hold", "customers.hold", (State.WAITING, State.READY), _hold, one_per_transaction=True),
}
_DELETE_DEAD = BULK_KINDS["delete"]._replace(scope="dead.delete-matching", states=_DEAD)


def kind_of(request: BulkRequest) -> BulkKind:
    """Return the `BulkKind` (cancel, retry and so on) that carries out a bulk request.

    A delete request removes dead letters only if its query selects dead jobs.
    """
    query = request.query
    dead = query.state is State.DEAD or query.causes is not None or query.resolved is not None
    return _DELETE_DEAD if request.verb == "delete" and dead else BULK_KINDS[request.verb]
