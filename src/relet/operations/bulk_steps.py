"""How a bulk action proceeds: it records which jobs match, then changes them, in short steps under a lease.

    selecting → running → done → undoing → undone        (the first two can be stopped, or undone at once)

Whoever started it does the steps, and so does any worker: it needs no free slot, and outlives a request or a process.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager

import msgspec
from msgspec.structs import replace

from relet.clock import SECOND, Ids
from relet.job.envelope import key_of, readable
from relet.job.state import State
from relet.job.textsafe import storable
from relet.operations.bulk_verbs import WAS_DONE, Change, Doing, Jobs, Request, Was, verb_of
from relet.operations.choice import is_undo
from relet.operations.matching import matcher_of
from relet.store.engine.options import options_of
from relet.store.port.operating import UNRECORDED, BulkItem, BulkRow
from relet.store.port.rows import JobRow
from relet.store.port.store import Store

LEASE_US = 30 * SECOND
AT_ONCE = 100
"""Jobs that one step changes."""
PAGES = 10
"""Pages of jobs that one step looks through at most."""


class Position(msgspec.Struct, frozen=True):
    """How far a selection has come: the index of a state, and the last job of that state that was looked at."""

    state: int = 0
    before: bytes | None = None


def request_of(row: BulkRow) -> Request:
    """What an action was asked to do."""
    return msgspec.json.decode(readable(row.request, "The bulk action"), type=Request)


def select(
    store: Store, request: Request, now: int, at: Position, *, twice: bool = False
) -> tuple[list[JobRow], Position | None]:
    """The next jobs that match and were enqueued by `now`, and where to go on; None: these are the last. Raises UsageError.

    `twice` goes through the states again: a job that is retried or put on hold meanwhile moves to one that was passed."""
    verb, matcher = verb_of(request), matcher_of(lambda: store, request.query, now)
    wanted = matcher.wanted
    states = [state for state in verb.states if wanted.state in (None, state)]
    if request.ids is not None:
        return [row for row in map(store.insights.job, request.ids) if row and _fits(store, request, row, states)], None
    if not states or (verb.undo and verb.resolved is not None and wanted.resolved not in (None, verb.resolved)):
        return [], None
    states *= 2 if twice and len(states) > 1 and not states[0].ended else 1
    until = now + 1 if wanted.created_before is None else min(now + 1, wanted.created_before)
    wanted = replace(
        wanted, created_before=until, resolved=verb.resolved if wanted.resolved is None else wanted.resolved
    )
    rows, before = matcher._replace(wanted=wanted).page(store, states[at.state], at.before)
    if request.query.args and not request.keys:  # without a key, not even searchable arguments were found
        rows = [row for row in rows if not key_of(row.args)]
    if request.verb == "cancel" and not request.query.task:  # a cancelled flow has to be compensated
        rows = [row for row in rows if not is_undo(store, row)]
    if before is not None:
        return rows, Position(at.state, before)
    return rows, Position(at.state + 1) if at.state + 1 < len(states) else None


def _fits(store: Store, request: Request, row: JobRow, states: Sequence[State]) -> bool:
    """Of a job that is named. One that is resolved already is not selected to be resolved: an undo would reopen it."""
    verb = verb_of(request)
    letter = store.insights.dead_letter(row.id) if verb.undo and verb.resolved is not None else None
    return row.state in states and (letter is None or letter.resolved == verb.resolved)


def step(store: Store, action_id: bytes, ids: Ids) -> bool:
    """Do the next step of an action. False: it has ended, somebody else is doing one, or a key is missing here."""
    if not any(_has_keys(store, row) for row in store.insights.bulk_actions(1, action_id)):
        return False
    token = ids.session()
    row = store.lease_bulk(action_id, token, LEASE_US)
    if row is None:
        return False
    request = request_of(row)
    doing, verb = Doing(store, row.id, request, row.created_by), verb_of(request)
    if row.state == "selecting":
        jobs, at = _select_some(store, request, row)
        items = [_selected(store, job, copy_id) for job, copy_id in zip(jobs, ids.jobs(len(jobs)), strict=True)]
        row, state = row._replace(position=_json(at)), "selecting" if at else "running"
    elif items := _renumbered(doing, row, ids):
        row, state = row._replace(position=""), row.state
    elif row.state == "running":
        items = _changed(doing, verb.do, "pending", "done", "skipped")
        row, state = row._replace(position=""), "running" if len(items) == AT_ONCE else "done"
    elif row.position == UNRECORDED:
        items = _unrecorded(doing)
        row, state = row._replace(position=""), "undoing"
    else:
        assert verb.undo is not None, "only such an action comes into this state"
        items = _changed(doing, verb.undo, "done", "undone", "kept")
        state = "undoing" if len(items) == AT_ONCE else "undone"
    store.settle_bulk(row, token, items, state)
    return True


def _select_some(store: Store, request: Request, row: BulkRow) -> tuple[list[JobRow], Position | None]:
    jobs, at = list[JobRow](), msgspec.json.decode(row.position or "{}", type=Position)
    with _sight(store, decrypts=request.decrypts):
        for _ in range(PAGES):
            found, at = select(store, request, row.created_at, at, twice=True)
            jobs += found
            if at is None or len(jobs) >= AT_ONCE:
                break
    return jobs, at


def step_any(store: Store, ids: Ids) -> bool:
    """Do a step of the oldest action that nobody else is working on. False: there is none."""
    return any(step(store, action_id, ids) for action_id in store.insights.open_bulk_actions())


def sighted(store: Store, request: Request) -> Request:
    """The request, with what this connection sees of encrypted values."""
    keys = store.encryption
    return request if keys is None else replace(request, keys=tuple(keys.key_ids), decrypts=not keys.concealing)


def _has_keys(store: Store, row: BulkRow) -> bool:
    if key_of(row.request):
        return False
    return row.state != "selecting" or {*request_of(row).keys} <= {
        *(store.encryption.key_ids if store.encryption else ())
    }


@contextmanager
def _sight(store: Store, *, decrypts: bool) -> Generator[None]:
    keys = store.encryption
    if keys is None:
        yield
        return
    before, keys.concealing = keys.concealing, not decrypts
    try:
        yield
    finally:
        keys.concealing = before


def _selected(store: Store, job: JobRow, copy_id: bytes) -> BulkItem:
    """The due time of a held job is that of the hold, not its own: an undo must not bring it back."""
    held = job.state is State.SCHEDULED and store.insights.is_held(job.id)
    ordered = options_of(job.options).order is not None
    was = Was(job.epoch, job.priority, None if held else job.run_at, copy_id, provisional=ordered)
    return BulkItem(job.id, "pending", _json(was))


def _renumbered(doing: Doing, row: BulkRow, ids: Ids) -> list[BulkItem]:
    """Final ids for the ordered jobs that the next step copies, recorded before it does.

    Jobs are selected newest first, but ids have to rise along a line: a later action goes by them."""
    outcome = {("again", "running"): "pending", ("cancel", "undoing"): "done"}.get((doing.request.verb, row.state))
    if outcome is None or (row.state == "undoing" and row.position == UNRECORDED):
        return []
    return [
        item._replace(was=_json(replace(was, copy_id=ids.job(), provisional=False)))
        for item in doing.store.insights.bulk_items(doing.id, outcome, AT_ONCE)
        if (was := was_of(item)).provisional
    ]


def _unrecorded(doing: Doing) -> list[BulkItem]:
    """What a step had changed when it was cut off. To repeat it before the undo would change more jobs, some for good."""
    was_done = WAS_DONE[doing.request.verb]

    def look(_doing: Doing, jobs: Jobs) -> list[str]:
        return ["" if was_done(doing, row, was) else "unchanged" for row, was in jobs]

    return [item for item in _changed(doing, look, "pending", "done", "pending") if item.outcome == "done"]


def _changed(doing: Doing, change: Change, former: str, good: str, bad: str) -> list[BulkItem]:
    insights = doing.store.insights
    items = insights.bulk_items(doing.id, former, AT_ONCE)
    with _sight(doing.store, decrypts=True):
        jobs = [(row, was_of(item)) for item in items if (row := insights.job(item.job_id))]
    whys = dict(zip((row.id for row, _ in jobs), change(doing, jobs) if jobs else (), strict=True))
    told = ((item, storable(whys.get(item.job_id, "it is deleted"))) for item in items)
    return [item._replace(outcome=bad if why else good, why=why) for item, why in told]


def was_of(item: BulkItem) -> Was:
    """How its job was when it was selected."""
    return msgspec.json.decode(item.was, type=Was)


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()
