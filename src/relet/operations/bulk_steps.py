"""Run a bulk action in short steps: first record which jobs match, then change them a batch at a time.

An action passes through these states:

    selecting → running → done → undoing → undone

An action that is selecting or running can also be stopped, or undone directly. Undoing stops if a job's queue refuses
new jobs, and can be repeated later.

A bulk action is not itself a job. The process that started it runs its steps, and so does any worker. It therefore
needs no free worker slot, and continues after the request or process that started it has ended.

Only one process at a time runs a step, and holds a lease on the action meanwhile. Each transaction that changes jobs
first checks the lease and the action's state, and also records its changes in the action. A process that has lost the
lease therefore changes nothing.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

import msgspec
from msgspec.structs import replace

from relet.errors import StoreError
from relet.job.envelope import key_of, require_decrypted
from relet.job.ids import id_text
from relet.job.state import State
from relet.job.textsafe import storable
from relet.operations.bulk_changes import (
    MAX_TRANSACTION_CHARS,
    Backup,
    BulkChange,
    BulkRequest,
    BulkRun,
    JobSnapshot,
    kind_of,
    restore_deleted,
)
from relet.operations.matching import build_matcher, filters_by_argument
from relet.operations.selection import is_undo
from relet.runtime.clock import SECOND, Ids, SystemClock
from relet.store.db.contention import retry_after_disconnect
from relet.store.port.admin import BulkItem, BulkRow
from relet.store.port.isolation import Selection, is_item_error
from relet.store.port.page import MAX_PAGE_SIZE
from relet.store.port.rows import JobRow
from relet.store.port.store import Store

LEASE_US = 30 * SECOND
STEP_SIZE = 100
"""The number of jobs that a bulk action changes in one step."""
MAX_PAGES_PER_STEP = 10
"""The maximum number of pages of jobs that a bulk action scans in one step while it is selecting its jobs."""
_RESOLUTION_KINDS = ("resolve", "reopen")
_DO_OUTCOMES = ("pending", "done", "skipped")
_UNDO_OUTCOMES = ("done", "undone", "kept")
"""The statuses that each job of a bulk action can have while the action is being undone.

In order, they mean that the job has not been processed yet, was changed, or could not be changed. `_DO_OUTCOMES` has
the corresponding statuses for the original action.
"""
JobBatch = list[tuple[JobRow | None, BulkItem]]


class SelectionCursor(msgspec.Struct, frozen=True):
    """How far a bulk action has got in scanning for matching jobs.

    Jobs are scanned one state at a time. `state` is the index of the current state, and `before` is the id of the last
    job scanned in it.

    After the selection, a bulk cancel reuses `before` to track its progress through the selected jobs that are in the
    state `waiting`.
    """

    state: int = 0
    before: bytes | None = None


_SEARCH_KEY = "search:"


def encode_request(request: BulkRequest) -> str:
    """Encode a bulk action's request for storage, so that workers of older versions can still decode it.

    Older workers do not know the `search` filter, and would fail to decode a request that has it. The filter is
    therefore stored in the request's list of required encryption keys, as if it were a key id. An older worker does not
    have that "key", so it leaves the selection of jobs to an upgraded process.
    """
    stored = msgspec.to_builtins(request)
    if search := stored["query"].pop("search"):
        stored["keys"] = [*request.keys, _SEARCH_KEY + search]
    return msgspec.json.encode(stored).decode()


def request_of(row: BulkRow) -> BulkRequest:
    """Decode the request of a stored bulk action."""
    request = msgspec.json.decode(require_decrypted(row.request, "The bulk action"), type=BulkRequest)
    if not (request.keys and request.keys[-1].startswith(_SEARCH_KEY)):
        return request
    query = replace(request.query, search=request.keys[-1].removeprefix(_SEARCH_KEY))
    return replace(request, query=query, keys=request.keys[:-1])


def select(
    store: Store, request: BulkRequest, now: int, cursor: SelectionCursor, *, twice: bool = False
) -> tuple[list[JobRow], SelectionCursor | None]:
    """Return the next page of jobs that match a bulk action, and the cursor for the page after it.

    The cursor is None at the end. Jobs that were enqueued after `now` are ignored. Raises UsageError.

    Jobs are scanned one state at a time. A job that is retried or postponed during the scan can move back to a state
    that was already scanned. With `twice`, all states are scanned a second time to find such jobs.
    """
    kind = kind_of(request)
    matcher = build_matcher(lambda: store, request.query, now)
    job_filter = matcher.store_filter
    states = [state for state in kind.states if job_filter.state in (None, state)]
    if request.ids is not None:
        return _select_by_id(store, request, request.ids, states), None
    if not states or (request.verb in _RESOLUTION_KINDS and job_filter.resolved not in (None, kind.resolved)):
        return [], None
    states *= 2 if twice and len(states) > 1 and not states[0].ended else 1
    until = now + 1 if job_filter.created_before is None else min(now + 1, job_filter.created_before)
    job_filter = replace(
        job_filter, created_before=until, resolved=kind.resolved if job_filter.resolved is None else job_filter.resolved
    )
    rows, before = matcher._replace(store_filter=job_filter).page(store, states[cursor.state], cursor.before)
    # The request filters by arguments, but was made without encryption keys. Skip encrypted jobs, just as its preview
    # did.
    if filters_by_argument(request.query) and not request.keys:
        rows = [row for row in rows if not key_of(row.args)]
    # Unless the user asked for a specific task, leave out the jobs that roll back a flow's steps. A flow that is being
    # cancelled still needs its rollback job.
    if request.verb == "cancel" and not request.query.task:
        rows = [row for row in rows if not is_undo(store, row)]
    if before is not None:
        return rows, SelectionCursor(cursor.state, before)
    return rows, SelectionCursor(cursor.state + 1) if cursor.state + 1 < len(states) else None


def _select_by_id(store: Store, request: BulkRequest, job_ids: list[bytes], states: Sequence[State]) -> list[JobRow]:
    """Return the jobs with these ids that the bulk action can change.

    When the action resolves dead letters, those that are already resolved are left out. Otherwise, undoing the action
    would wrongly mark them as unresolved.
    """
    kind = kind_of(request)
    letters = store.insights.dead_letters(job_ids) if request.verb in _RESOLUTION_KINDS else {}
    rows = [row for row in store.insights.jobs_by_id(job_ids).values() if row.state in states]
    return [row for row in rows if row.id not in letters or letters[row.id].resolved == kind.resolved]


def step(store: Store, action_id: bytes, ids: Ids) -> bool:
    """Run the next step of a bulk action, and return whether it made progress.

    The result is False in these cases:

    - The action has finished.
    - Another process is running a step of it.
    - This process lacks an encryption key that the action needs.
    - Changing any of the remaining jobs keeps raising errors.
    """
    if not any(_has_keys(store, row) for row in store.insights.bulk_actions(1, action_id)):
        return False
    token = ids.session()
    row = store.lease_bulk(action_id, token, LEASE_US)
    if row is None:
        return False
    try:
        return _leased_step(store, row, token, ids)
    except Exception as error:
        if is_item_error(error):  # Release the lease, so that the next attempt does not have to wait for it to expire.
            with suppress(StoreError):
                store.settle_bulk(row, token, (), row.state)
        raise


def _leased_step(store: Store, row: BulkRow, token: bytes, ids: Ids) -> bool:
    """Run one step of a bulk action whose lease this process holds, then release the lease.

    Returns whether the action made progress.
    """
    if row.state == "selecting":
        jobs, cursor = _select_next_jobs(store, request_of(row), row)
        ties = store.insights.job_ties([job.id for job in jobs if job.state is State.SCHEDULED])
        held = {job_id for job_id in ties if ties[job_id].is_held}
        items = [
            _pending_item(job, copy_id, held=job.id in held)
            for job, copy_id in zip(jobs, ids.jobs(len(jobs)), strict=True)
        ]
        position = SelectionCursor() if cursor is None and request_of(row).verb == "cancel" else cursor
        store.settle_bulk(row._replace(position=_json(position)), token, items, "selecting" if cursor else "running")
        return True
    waiting = _next_waiting_items(store, row, STEP_SIZE)
    if not waiting:
        row = row._replace(position=_json(None))

    def change(selection: Selection) -> int:
        return retry_after_disconnect(SystemClock(), _change_step, store, row, token, ids, selection)

    changed = sum(store.isolation.batch(f"jobs of bulk action {id_text(row.id)}", change, STEP_SIZE))
    more = bool(_next_items(store, row, 1))
    if waiting:
        row = row._replace(position=_json(SelectionCursor(before=waiting[-1].job_id)))
    store.settle_bulk(row, token, (), row.state if more else "done" if row.state == "running" else "undone")
    return changed > 0 or bool(waiting) or not more


def _change_step(store: Store, row: BulkRow, token: bytes, ids: Ids, selection: Selection) -> int:
    """Apply the bulk action to its next batch of jobs.

    The caller may safely repeat this call, for example after a lost connection. The transaction that changes a job also
    marks it as processed, so no job is changed twice.
    """
    with _visibility(store, decrypts=True):
        return _change_next_jobs(
            BulkRun(store, row.id, request_of(row), row.created_by, ids, {}, {}, set()), row, token, selection
        )


def _select_next_jobs(store: Store, request: BulkRequest, row: BulkRow) -> tuple[list[JobRow], SelectionCursor | None]:
    jobs = list[JobRow]()
    cursor = msgspec.json.decode(row.position or "{}", type=SelectionCursor)
    with _visibility(store, decrypts=request.decrypts):
        for _ in range(MAX_PAGES_PER_STEP):
            page, cursor = select(store, request, row.created_at, cursor, twice=True)
            jobs += page
            if cursor is None or len(jobs) >= STEP_SIZE:
                break
    return jobs, cursor


def step_any(store: Store, ids: Ids) -> bool:
    """Run one step of the oldest action that no other process is working on. Returns False if there is none."""
    return any(
        store.isolation.run_one(f"bulk action {id_text(action_id)}", partial(step, store, action_id, ids))
        for action_id in store.insights.open_bulk_actions()
    )


def with_visibility(store: Store, request: BulkRequest) -> BulkRequest:
    """Return the bulk request with a record of which encrypted data its caller can read.

    Two fields are filled in from the store connection: the ids of its encryption keys (`keys`), and whether it shows
    decrypted values (`decrypts`).
    """
    keys = store.encryption
    return request if keys is None else replace(request, keys=tuple(keys.key_ids), decrypts=not keys.concealing)


def _has_keys(store: Store, row: BulkRow) -> bool:
    if key_of(row.request):
        return False
    return row.state != "selecting" or {*request_of(row).keys} <= {
        *(store.encryption.key_ids if store.encryption else ())
    }


@contextmanager
def _visibility(store: Store, *, decrypts: bool) -> Generator[None]:
    keys = store.encryption
    if keys is None:
        yield
        return
    before, keys.concealing = keys.concealing, not decrypts
    try:
        yield
    finally:
        keys.concealing = before


def _pending_item(job: JobRow, copy_id: bytes, *, held: bool) -> BulkItem:
    """Build the entry that adds a job to a bulk action. It has a snapshot of the job, so that the action can be undone.

    `held` means that the job is postponed only because its customer is paused or throttled. Its due time is then left
    out of the snapshot, so that undoing the action does not bring that postponement back.
    """
    snapshot = JobSnapshot(job.epoch, job.priority, None if held else job.run_at, copy_id, provisional=True)
    return BulkItem(job.id, "pending", _json(snapshot))


def _change_next_jobs(run: BulkRun, row: BulkRow, token: bytes, selection: Selection) -> int:
    """Apply the bulk action, or its undo, to the next batch of jobs. Return the number of jobs in that batch."""
    store = run.store
    kind = kind_of(run.request)
    change, (_, *outcomes) = (kind.do, _DO_OUTCOMES) if row.state == "running" else (kind.undo, _UNDO_OUTCOMES)
    assert change is not None, "only an action that supports undo can be in the state 'undoing'"
    candidates = _next_waiting_items(store, row, selection.read_limit) or _next_items(store, row, selection.read_limit)
    items = sorted(selection.take(candidates, "job"))
    for jobs in _batches(store, items):
        with store.fence_bulk(row, token) as record:
            if record is None:
                return len(items)
            record += _apply_change(run, change, jobs, *outcomes)
        if run.blocked:
            store.move_bulk(row.id, ("undoing",), "stopped")
            break
    if items:
        # Errors can be ignored here. Workers run the same check periodically, and report any job for which it fails.
        with suppress(Exception):
            # A copied job that uses a named limit or must run in order begins in the state `waiting`. Check now whether
            # such jobs can start.
            store.resolve_dependencies(STEP_SIZE)
    return len(items)


def _next_waiting_items(store: Store, row: BulkRow, limit: int) -> list[BulkItem]:
    """Return the next jobs in the state `waiting` that a bulk cancel has yet to cancel, newest first.

    These jobs must be cancelled before all others. Otherwise, cancelling a job could let the job that waits behind it
    start. Once they are all cancelled, the action's stored `position` is null, and this function returns an empty list.
    """
    cursor = msgspec.json.decode(row.position, type=SelectionCursor | None) if row.state == "running" else None
    return [] if cursor is None else store.insights.waiting_bulk_items(row.id, limit, cursor.before)


def _next_items(store: Store, row: BulkRow, limit: int) -> list[BulkItem]:
    """Return the next entries (one per job) that the bulk action has yet to process, or to undo."""
    outcome = (_DO_OUTCOMES if row.state == "running" else _UNDO_OUTCOMES)[0]
    items = page = store.insights.bulk_items(row.id, outcome, limit)
    while len(page) == MAX_PAGE_SIZE and len(items) < limit:
        page = store.insights.bulk_items(row.id, outcome, limit - len(items), items[-1].job_id)
        items = [*items, *page]
    return items


def _batches(store: Store, items: Sequence[BulkItem]) -> Iterator[JobBatch]:
    """Yield the entries of a bulk action paired with their jobs, in groups that each fit into one transaction."""
    rows = store.insights.jobs_by_id([item.job_id for item in items])
    batch = JobBatch()
    size = 0
    for item in items:
        row = rows.get(item.job_id)
        batch.append((row, item))
        size += len(item.was) + (len(row.args) if row else 0)
        if size > MAX_TRANSACTION_CHARS or item is items[-1]:
            yield batch
            batch = JobBatch()
            size = 0


def _apply_change(
    run: BulkRun, change: BulkChange, batch: JobBatch, done_outcome: str, refused_outcome: str
) -> Iterator[BulkItem]:
    jobs = [(row, snapshot_of(item)) for row, item in batch if row and not backup_of(item)]
    refusals = dict(zip((row.id for row, _ in jobs), change(run, jobs) if jobs else (), strict=True))
    if backups := {item.job_id: backup for _, item in batch if (backup := backup_of(item))}:
        refusals |= restore_deleted(run, backups)
    for _, item in batch:
        if item.job_id in run.deferred:
            continue
        why = storable(refusals.get(item.job_id, "it is deleted"))
        if item.job_id in run.blocked:
            yield item._replace(why=why)
            continue
        undo_data = run.undo_data.get(item.job_id)
        yield BulkItem(
            item.job_id,
            refused_outcome if why else done_outcome,
            item.was if undo_data is None else _json(undo_data),
            why,
        )


def snapshot_of(item: BulkItem) -> JobSnapshot:
    """Return the snapshot that was taken of a job when the bulk action selected it."""
    return msgspec.json.decode(item.was, type=JobSnapshot)


def backup_of(item: BulkItem) -> str:
    """Return the backup of a job if the bulk action deleted it, or else ""."""
    return msgspec.json.decode(item.was, type=Backup).rows if item.was.startswith("{") else ""


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()
