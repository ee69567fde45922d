"""Start, rerun and cancel jobs on behalf of flows, and end the deadlocks between a flow and its children."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import NamedTuple
from uuid import UUID

import msgspec
from msgspec.structs import asdict, replace

from relet.formats.ids import id_text
from relet.job.job import Flag, NewBatch, NewJob, options_of
from relet.job.requirements import TREE_NEED
from relet.job.steps import Naming, SavedEnqueue, StepRow, StepState
from relet.runtime.clock import jitter
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import SqlScript, Tx, run_script
from relet.store.db.options import with_changes
from relet.store.db.requirements import change_needs
from relet.store.dependencies.flow_trees import BY_FLOW, request_cancel
from relet.store.dependencies.waits import waits_for, waits_for_any
from relet.store.flows.reading import step_of
from relet.store.flows.recording import write_records
from relet.store.flows.waits import wait_params
from relet.store.jobs.control import find_and_cancel
from relet.store.jobs.enqueue import enqueue_in
from relet.store.jobs.reorder import PENDING_STATES
from relet.store.port.flows import Recorded, StepRecord, WriteMode
from relet.store.port.isolation import Selection
from relet.store.port.values import Enqueued, VerifyResult

# ── Starting and rerunning ──


def adopt_children(tx: Tx, rows: Sequence[StepRow]) -> None:
    """Make a locked flow responsible for the child jobs that it has just enqueued for these steps."""
    flow_id = rows[0].job_id
    # The flag takes the flow's cancel to `consequences`. A process of 0.10.0 cancels no tree, but leaves a notice.
    tx.many("flow_flag", [{"job_id": flow_id, "flags": int(Flag.REPORTS_END)}])
    if any(row.naming == Naming.AUTOMATIC for row in rows):  # 0.10.0 would raise the wrong error for a direct call.
        run_script(tx, change_needs(flow_id, lambda _, needs: [*needs, TREE_NEED]))
    # The statement that locked the flow does not see a request that was committed while it waited.
    for (reason,) in tx.all("cancel_reason", job_id=flow_id):
        run_script(tx, request_cancel({row.child_id: reason for row in rows if row.child_id}, BY_FLOW))


def start_jobs(
    tx: Tx, session_id: bytes, record: StepRecord, jobs: Sequence[NewJob], batches: Sequence[NewBatch]
) -> tuple[Recorded, list[Enqueued]]:
    """Enqueue jobs that the flow does not wait for, and record their ids as the result of a step.

    If a job's unique key is taken, the existing job's id is recorded. Nothing is written unless the worker still owns
    the flow. Returns (outcome of saving the step, outcome of the enqueue).
    """
    (fence,) = write_records(tx, session_id, [replace(record, writing=WriteMode.FENCE)])
    if fence.row is None:
        return fence, []
    for stored in map(step_of, tx.each("step_one", [asdict(record.row)])):
        if stored.state is not StepState.OPEN:  # The worker lost the first reply and resent its request.
            return replace(fence, row=stored), []
    answers = enqueue_in(tx, jobs, batches, flow_id=record.row.job_id)
    ids = [(UUID(bytes=job_id), is_created) for job_id, is_created in answers]
    batch_id = UUID(bytes=batches[0].id) if batches else None
    result = ids[0][0] if record.writing is WriteMode.START else SavedEnqueue(ids, batch_id)
    done = replace(record.row, value=msgspec.json.encode(result).decode())
    return write_records(tx, session_id, [StepRecord(record.epoch, done)])[0], answers


def has_unread_events(tx: Tx, row: StepRow, last_keys: Mapping[str, str]) -> bool:
    """Return whether an event follows one of the flow's waits in `last_keys`."""
    waits = [wait_params((row.job_id, row.round, name, key)) for name, key in last_keys.items()]
    return bool(tx.each("mailbox_has_unread", waits))


def ensure_rerun(tx: Tx, row: StepRow, rerun: NewJob) -> list[Enqueued]:
    """Enqueue `rerun`, whose key the caller has locked. A waiting rerun takes its place.

    This gives a unique flow a rerun for the events that its `flow.each` loops leave unread. A sender enqueues the flow
    with `rerun=True` for each message. If the flow has not started, these enqueues are merged, and only counted. They
    get their runs after all if the flow leaves its loop early. Each rerun takes over the rest of the count, so a flow
    never runs more often than it was enqueued.
    """
    count = rerun.options.merged_reruns + 1
    # A flow that is replayed after a crash must not pass its count on twice.
    _add_to_count(tx, row.job_id, -count)
    for (waiting_id,) in tx.all("reruns_waiting", job_id=row.job_id):
        if tx.each("lock_waiting", [{"job_id": waiting_id}]):
            _add_to_count(tx, waiting_id, count)
            return []
    return enqueue_in(tx, [rerun], ())


def _add_to_count(tx: Tx, job_id: bytes, count: int) -> None:
    ((_, stored),) = tx.each("job_options", [{"job_id": job_id}])
    options = with_changes(stored, {"merged_reruns": max(0, options_of(stored).merged_reruns + count)})
    tx.many("retry_options", [{"job_id": job_id, "options": options}])


# ── Cancelled branches ──


def abandon_records(tx: Tx, rows: Sequence[StepRow]) -> list[StepRow]:
    """Delete the unfinished steps of a flow's cancelled branch, and cancel the child jobs that those steps enqueued.

    If a child job has already started, both the job and its step are kept.

    The steps are deleted because the flow may reach them again when it resumes. It then enqueues a new child job,
    instead of finding the cancelled one and failing with JobCancelled.

    Returns the updated `rows`. A deleted step appears in them as unfinished, with no child job.
    """
    stored = {found[2:4]: step_of(found) for found in tx.each("step_one", [asdict(row) for row in rows])}
    open_rows = [row for _, row in sorted(stored.items()) if row.state is StepState.OPEN]
    children = {row.child_id: row for row in open_rows if row.child_id is not None}
    # To avoid deadlocks, lock child jobs before the flow steps that wait for them (see `flows/delivery.py`).
    unstarted = _lock_unstarted(tx, sorted(children))
    deleted = [row for row in open_rows if row.child_id is None] + [children[job_id] for job_id in unstarted]
    if deleted:
        tx.many("step_abandon", [asdict(row) for row in deleted])
    if unstarted:
        reason = f"flow {id_text(rows[0].job_id)} cancelled the branch that waited for this job"
        run_script(tx, request_cancel(dict.fromkeys(unstarted, reason), BY_FLOW))
        find_and_cancel(tx, unstarted)
    stored |= {(row.name, row.key): replace(row, child_id=None, due_at=None) for row in deleted}
    return [stored.get((row.name, row.key), row) for row in rows]


def _lock_unstarted(tx: Tx, job_ids: Sequence[bytes]) -> list[bytes]:
    """Return the ids of the given jobs that are pending and have never started.

    All pending jobs in `job_ids` are locked, including any that have run before.
    """
    params = [{"job_id": job_id} for job_id in job_ids]
    pending = {job_id for state in PENDING_STATES for job_id, _ in tx.each(f"lock_{state}", params)}
    claims = tx.each("step_child_claims", [{"job_id": job_id} for job_id in sorted(pending)])
    return sorted(job_id for job_id, epoch, options in claims if not options_of(options).starts(epoch))


# ── Deadlocks ──


MAX_SEARCHES = 24
"""The most searches for deadlocks in one call. Without a limit, a long chain of flows would take quadratic time."""
MAX_CYCLE_LENGTH = 20
"""How far deadlock detection follows a chain such as "job A waits for B, which waits for C".

All jobs with the same order key count as one job in the chain.
"""

_REASON = "it waited for its own flow, through its parents, its order key or its unique key, so neither could finish"


class _WaitingChild(NamedTuple):
    job_id: bytes
    flow_id: bytes


class DeadlockMethods(StoreMethods):
    """The store method that cancels a flow's child job if the flow and the child wait for each other.

    A flow waits for its child jobs. If a child job also waits for the flow, neither can finish, so Relet refuses to
    enqueue such a child job.

    On PostgreSQL, a concurrent enqueue can defeat that check:

    1. Another transaction enqueues job X, which waits for the flow. It has not committed yet.
    2. The flow enqueues a child job with the same order key as X. The check cannot see X, so it finds no cycle.
    3. Both commit, and X is first in line. The child waits for X, X for the flow, and the flow for the child.

    Preventing this would require enqueues to wait for each other. Instead, background maintenance finds these deadlocks
    afterwards, and cancels the child job. The flow gets an error, as if the enqueue had been refused.
    """

    def cancel_deadlocked_children(self, after: bytes, limit: int) -> VerifyResult:
        """Break deadlocks in which a flow's child job depends on that same flow, by cancelling the child.

        One call checks the next `limit` waiting jobs after the id `after`.
        """
        with self._db.read() as tx:
            page = tx.all("repair_waiting_page", past=after, limit=limit)
            if not page:
                return VerifyResult((), None)
            last: bytes = page[0][0]
            children = [_WaitingChild(*row) for row in tx.all("waits_blocked_children", past=after, least=last)]
            deadlocked = run_script(tx, _find_deadlocked(children))
        batches = self._write_batch("deadlocked child jobs", partial(_cancel, deadlocked)) if deadlocked else []
        return VerifyResult(tuple(job_id for batch in batches for job_id in batch), last)


def _find_deadlocked(children: Sequence[_WaitingChild]) -> SqlScript[list[_WaitingChild]]:
    """Return the child jobs that are deadlocked: the flow waits for the child, and the child waits for the flow.

    Deadlocks are rare, so this first checks all jobs at once, and bisects the list only if it finds a possible
    deadlock. It gives up after `MAX_SEARCHES` checks, and may therefore miss some jobs. The list is shuffled to give
    those jobs a chance in the next call.
    """
    deadlocked: list[_WaitingChild] = []
    groups = [sorted(children, key=lambda _child: jitter().random())]
    for _ in range(MAX_SEARCHES):
        if not groups:
            break
        group = groups.pop()
        flows = {child.flow_id for child in group}
        if (yield from waits_for_any([child.job_id for child in group], flows, MAX_CYCLE_LENGTH)):
            if len(group) == 1:
                deadlocked += group
            else:
                groups += [group[::2], group[1::2]]
    return sorted(deadlocked)


def _cancel(children: Sequence[_WaitingChild], tx: Tx, selection: Selection) -> list[bytes]:
    """Cancel the child jobs that are deadlocked with their parent flow, and return their ids.

    Each job is checked again just before it is cancelled, because an earlier cancellation may have ended its deadlock.
    """
    tx.all("waits_lock")
    cancelled: list[bytes] = []
    for job_id, flow_id in selection.take(children, "job", attrgetter("job_id")):
        if run_script(tx, waits_for([job_id], flow_id)):
            tx.run("cancel_request", job_id=job_id, reason=_REASON, by="relet", grace_us=0)
            find_and_cancel(tx, [job_id])
            cancelled.append(job_id)
    return cancelled
