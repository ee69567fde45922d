"""Preview a bulk action, by running its steps and their undo in transactions that are rolled back."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from relet.formats.moment import from_at
from relet.operations.bulk import in_batches
from relet.operations.bulk_steps import (
    SelectionCursor,
    apply_to_items,
    batches,
    cancelled_dependents,
    in_order,
    new_items,
    select,
)
from relet.operations.cancels import spares_flows
from relet.operations.change_run import ChangeRequest, ChangeRun, refused
from relet.operations.direct_changes import rehearse_batch, report_results
from relet.operations.operation import Invocation
from relet.operations.verbs import check_jobs, verb_of
from relet.records.admin import BulkPreview
from relet.records.effects import with_effects
from relet.records.jobs import Change, JobInfo
from relet.store.db.ledger import Effect, Ledger
from relet.store.port.admin import BulkItem
from relet.store.port.rows import JobRow

MAX_EXAMPLES = 3


def preview_of(call: Invocation, request: ChangeRequest, now: int, limit_us: int) -> BulkPreview:
    """Rehearse for half of `limit_us`, and then only count, which is much faster."""
    steady = call.app.clock.steady
    began = steady()
    ledger = call.ledger
    examples = list[JobRow]()
    more = False
    for matches in _matches(call, request, now):
        if more := steady() - began > limit_us:
            break
        ledger.is_partial |= bool(matches) and steady() - began > limit_us // 2
        run = ChangeRun(call.store, request, call.by, call.app.ids, action_id=call.job_id)
        rows, changes = check_jobs(run, matches)
        if rows:
            changes += rehearse_batch(call, verb_of(request), rows, partial(_change_and_undo, run, rows, ledger))
        report_results(call, changes, dry_run=True)
        examples = [*examples, *(row for row in rows if row.id in ledger.previewed)][:MAX_EXAMPLES]
    ledger.is_partial |= more
    return with_effects(
        BulkPreview,
        ledger,
        matched=len(ledger.previewed | ledger.refusals.keys()),
        skipped=len(ledger.refusals),
        more=more,
        examples=list(map(JobInfo.of, examples)),
        undoable=verb_of(request).undo is not None,
        at=from_at(now),
        cancelled_dependents=len(ledger.jobs[Effect.DEPENDENT_LEFT_CANCELLED] | ledger.jobs[Effect.DEPENDENT_RESTORED]),
    )


def note_spared_flows(call: Invocation, request: ChangeRequest, now: int) -> None:
    """Search for the flows that a bulk cancel will spare unasked. Its steps may meet them only after the call has ended."""
    if request.verb == "cancel" and not request.flows and spares_flows(request) and call.store.insights.has_undo_jobs():
        run = ChangeRun(call.store, request, call.by, call.app.ids)
        for matches in _matches(call, request, now):
            check_jobs(run, matches)


def _matches(call: Invocation, request: ChangeRequest, now: int) -> Iterator[Sequence[JobRow]]:
    """Yield the matching jobs in batches, of which a small selection has one. An empty batch lets the caller stop."""
    cursor = SelectionCursor()
    rows = list[JobRow]()
    while cursor is not None:
        page, cursor = select(call.store, request, now, cursor)
        rows += page
        if cursor is None or cursor.before is not None:
            yield from in_batches(rows) if rows else [rows]
            rows = []
        call.yield_connection()


def _change_and_undo(run: ChangeRun, rows: Sequence[JobRow], ledger: Ledger) -> list[Change]:
    """Change the jobs as a step would, and return the results. Note what an undo of that could not reverse."""
    verb = verb_of(run.request)
    pending = in_order(new_items(run.store, rows, "pending"))
    items = [
        item
        for batch in batches(run.store, pending)
        for item in apply_to_items(run, verb.apply, batch, {}, "done", "skipped")
    ]
    _note_undo(run, [item for item in items if not item.why], ledger)
    reasons = {item.job_id: item.why for item in items}
    return [refused(row.id, reasons.get(row.id, ""), row.state) for row in rows]


def _note_undo(run: ChangeRun, changed: list[BulkItem], ledger: Ledger) -> None:
    undo = verb_of(run.request).undo
    assert undo is not None, "a user can start only the bulk actions that have an undo"
    if run.request.verb == "cancel":
        changed = changed + [item for part in cancelled_dependents(run, changed) for item in part]
    notes = Ledger()  # The other effects of the undo are not those of the action.
    notes.is_rehearsal = True
    with notes.open():
        for batch in batches(run.store, in_order(changed)):
            undone = apply_to_items(run, undo, batch, {}, "undone", "kept")
            ledger.irreversible |= {item.job_id: item.why for item in undone if item.outcome == "kept"}
    ledger.jobs[Effect.UNDO_LOSES_PLACE] |= notes.jobs[Effect.UNDO_LOSES_PLACE]
