"""The verb again, which enqueues copies of jobs, and the undo of a cancel, which does so too."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Any

import msgspec
from msgspec.structs import replace

from relet.codec import stored_arguments
from relet.errors import NotFound, Refused, UsageError
from relet.formats.ids import id_text
from relet.job.dependencies import satisfied
from relet.job.job import After, NewJob, ParentEnd, options_of
from relet.job.state import State
from relet.job.stored_texts import KEPT_UP
from relet.operations.arguments import encode_arguments
from relet.operations.change_run import MAX_TRANSACTION_CHARS, ChangeRun, JobSnapshot, done, ids_of, refused
from relet.operations.job_copy import copy_of, restored_copy_of, with_arguments, with_declaration, with_open_start
from relet.operations.matching import is_undo
from relet.records.jobs import Change
from relet.store.db.ledger import Effect, note, note_steps
from relet.store.port.admin import JobTies
from relet.store.port.rows import EdgeRow, JobRow

COPIED = "enqueued anew"
"""The word in JSON for a job that was copied. The command line shows "re-enqueued"."""
MAX_PARENTS = 100
"""The most dependencies of a job that its copy can wait for."""

Build = Callable[[JobRow, JobTies], NewJob | str]
"""A function that makes the copy of one job, or returns the reason why it cannot."""


def run_again(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    def build(row: JobRow, ties: JobTies) -> NewJob | str:
        may_copy = row.state in (State.SUCCEEDED, State.CANCELLED) or (run.call and run.request.ids is not None)
        return new_run_of(run, row, ties, _copy_id(run, row), {}) if may_copy else f"it is {row.state}"

    changes = _copy_jobs(run, rows, build)
    note_repeats(run, [row for row, change in zip(rows, changes, strict=True) if change.done])
    return changes


def new_run_of(run: ChangeRun, row: JobRow, ties: JobTies, copy_id: bytes, patch: dict[str, Any]) -> NewJob | str:
    """Return a copy of the job with the arguments in `patch` changed, or the reason why it must not be copied.

    Raises PayloadError if a direct call has the task's code, and that does not accept the arguments.
    """
    is_named = run.request.ids is not None
    if is_undo(run.store.insights, row):
        return "it undoes the steps of a flow, and a copy would have nothing to undo; retry it, or run the flow again"
    # The key alone would not prevent duplicates, because one copy may finish before the next is enqueued.
    if (newest := run.newest.get((row.task, options_of(row.options).unique))) and newest[1] != row.id:
        return "a newer job with the same unique key replaces it"
    if not is_named and options_of(row.options).flow is not None:
        return "it is part of a flow, which would not wait for a copy"
    for edge in _dependencies(run, row, ties):
        if edge.is_unfinished or not (is_named or satisfied(edge.need, edge.outcome or "")):
            return "it depends on other jobs, which a copy would not wait for"
    copy = copy_of(row, copy_id)
    if run.call is None:
        return copy
    try:
        stored = stored_arguments(copy.args)
    except msgspec.MsgspecError:
        return "its arguments cannot be read"
    args = encode_arguments(run.call, row.task, stored | patch)
    task = run.call.app.tasks.get(row.task)
    if patch:
        return with_arguments(copy, args, task)
    return copy if task is None else with_declaration(copy, task)


def note_repeats(run: ChangeRun, rows: Sequence[JobRow]) -> None:
    """Note which work the copies of these jobs do a second time."""
    note(Effect.SUCCESS_REPEATED, (row.id for row in rows if row.state is State.SUCCEEDED))
    note(Effect.UNFINISHED_REPEATED, (row.id for row in rows if not row.state.ended))
    flows = run.store.insights.with_flows_below(row.id for row in rows if row.epoch)
    note_steps(Effect.STEPS_REPEATED, run.store.insights.finished_steps(flow.job_id for flow in flows))


def undo_cancel(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    """Enqueue a copy of each cancelled job, which waits for the same jobs as the original or for their copies.

    The original job must stay cancelled, because its cancellation may already have been reported elsewhere.
    """
    now = run.store.now()

    def build(row: JobRow, ties: JobTies) -> NewJob | str:
        after = _why_not_restorable(run, row, ties) or _new_dependencies(run, row, ties)
        if isinstance(after, str):
            return after
        return restored_copy_of(row, _copy_id(run, row), run.snapshots[row.id].run_at, now, after)

    changes = _copy_jobs(run, rows, build, is_undo=True)
    restored = (row for row, change in zip(rows, changes, strict=True) if change.done)
    note(Effect.UNDO_LOSES_PLACE, (row.id for row in restored if options_of(row.options).order is not None))
    return changes


def _why_not_restorable(run: ChangeRun, row: JobRow, ties: JobTies) -> str:
    options = options_of(row.options)
    if row.epoch and ties.is_flow and run.store.insights.steps(row.id):
        return "it is a flow that had started, and a copy would repeat its steps"
    if options.flow is not None:
        return "it is part of a flow, which would not wait for a copy"
    if (fire := options.fire) is not None:
        schedule = run.store.insights.schedule(fire.schedule)
        if fire.cause == KEPT_UP or (schedule is not None and schedule.definition.overlap != "allow"):
            return f"it is a run of {fire.schedule}, and a copy could run at the same time as that schedule's next run"
    return "" if row.state is State.CANCELLED else f"it is {row.state}"


def _new_dependencies(run: ChangeRun, row: JobRow, ties: JobTies) -> tuple[After, ...] | str:
    """Return the dependencies for the copy of a cancelled job, or the reason why they cannot be met any more."""
    edges = _dependencies(run, row, ties)
    if not edges:
        return ()
    # A unique job can stand for several enqueues, of which only one needs its dependencies to be met.
    if len(edges) > MAX_PARENTS or options_of(row.options).unique is not None:
        return "it depends on other jobs, which a copy would not wait for"
    copies = _copies_made(run, [edge.parent_id for edge in edges if edge.state == State.CANCELLED])
    for edge in edges:
        is_met = edge.state is not None and satisfied(edge.need, edge.state)
        if not (edge.parent_id in copies or edge.is_unfinished or is_met or (edge.hold and edge.state == State.DEAD)):
            return f"it depends on a {'batch' if edge.is_batch else 'job'} that has ended, and is not restored"
    return tuple(After(copies.get(edge.parent_id, edge.parent_id), ParentEnd(edge.need), edge.hold) for edge in edges)


def _copies_made(run: ChangeRun, job_ids: Sequence[bytes]) -> dict[bytes, bytes]:
    """Return the id of the copy for each of these jobs that the undo has restored."""
    items = run.store.insights.bulk_items_by_id(run.action_id, job_ids).values()
    earlier = {item.job_id: msgspec.json.decode(item.was, type=JobSnapshot) for item in items}
    snapshots = {job_id: snapshot for job_id in job_ids if (snapshot := run.snapshots.get(job_id, earlier.get(job_id)))}
    stored = run.store.insights.jobs_by_id([each.copy_id for each in snapshots.values() if not each.provisional])
    return {job_id: each.copy_id for job_id, each in snapshots.items() if each.copy_id in stored}


def _dependencies(run: ChangeRun, row: JobRow, ties: JobTies) -> list[EdgeRow]:
    """Return what a job was enqueued to wait for, in order. That leaves out an earlier job with its unique key."""
    key = options_of(row.options).unique

    def is_earlier_run(edge: EdgeRow) -> bool:
        may_be = key is not None and (edge.name, edge.need) == (row.task, ParentEnd.END)
        parent = run.store.insights.job(edge.parent_id) if may_be else None
        return parent is not None and options_of(parent.options).unique == key

    edges = run.store.insights.parents(row.id, MAX_PARENTS + 1) if ties.has_parents else []
    return sorted((edge for edge in edges if not is_earlier_run(edge)), key=lambda edge: edge.place)


def _copy_id(run: ChangeRun, row: JobRow) -> bytes:
    """Return a new id for the copy of a job, and keep it for an undo. Ids are made in order, which keeps the copies so."""
    copy_id = run.ids.job()
    if row.id in run.snapshots:
        run.snapshots[row.id] = replace(run.snapshots[row.id], copy_id=copy_id, provisional=False)
    return copy_id


def _copy_jobs(run: ChangeRun, rows: Sequence[JobRow], build: Build, *, is_undo: bool = False) -> list[Change]:
    """Enqueue a copy of each job, in order.

    An undo stops as soon as a copy is refused, so that later jobs cannot run ahead of that one.
    """
    ties = run.store.insights.job_ties(ids_of(rows))
    may_repeat = run.request.ids is not None and not is_undo
    histories = run.store.insights.run_histories(
        [row.id for row in rows if row.state is State.CANCELLED and not may_repeat]
    )
    results: dict[bytes, Change] = {}
    copies: list[tuple[JobRow, NewJob]] = []

    def write_copies() -> None:
        results.update(_enqueue_copies(run, copies, is_undo=is_undo))
        copies.clear()

    for row in rows:
        if is_undo and ties[row.id].has_parents:  # Whether it can be restored depends on the copies before it.
            write_copies()
        try:
            built = build(row, ties[row.id])
        except (Refused, NotFound, UsageError) as error:
            built = str(error)
            if is_undo and isinstance(error, Refused):
                write_copies()
                run.blocked[row.id] = built
        if isinstance(built, str):
            results[row.id] = refused(row.id, built, row.state)
        else:
            copies.append((row, with_open_start(built, histories.get(row.id))))
    write_copies()
    return [results[row.id] for row in rows]


def _enqueue_copies(
    run: ChangeRun, copies: Sequence[tuple[JobRow, NewJob]], *, is_undo: bool
) -> Iterator[tuple[bytes, Change]]:
    """Write the copies in one call, or one by one if they have a unique key, are large, or are refused."""

    def enqueue_one(row: JobRow, copy: NewJob) -> Change:
        if run.blocked:
            return refused(row.id, run.blocked.setdefault(row.id, next(iter(run.blocked.values()))), row.state)
        try:
            return _enqueue_unique(run, row, copy)
        except (Refused, NotFound, UsageError) as error:
            if is_undo and isinstance(error, Refused):
                run.blocked[row.id] = str(error)
            return refused(row.id, str(error), row.state)

    for has_unique_key, pairs in groupby(copies, lambda pair: pair[1].options.unique is not None):
        group = list(pairs)
        if not (has_unique_key or run.blocked) and sum(len(copy.args) for _, copy in group) <= MAX_TRANSACTION_CHARS:
            with suppress(Refused, NotFound, UsageError):
                _write(run, [copy for _, copy in group])
                yield from ((row.id, copy_result(row, copy.id, created=True)) for row, copy in group)
                continue
        yield from ((row.id, enqueue_one(row, copy)) for row, copy in group)


def _enqueue_unique(run: ChangeRun, row: JobRow, copy: NewJob) -> Change:
    """Enqueue a copy, which is skipped if another job has its unique key.

    But one bulk action may have created both jobs, with different arguments. The later arguments must then run too,
    unless the job has an order key.
    """
    if run.action_id and copy.options.unique is not None:
        copy = replace(copy, options=replace(copy.options, copied_by=run.action_id.hex()))
    ((stored_id, created),) = _write(run, [copy])
    holder = None if created or copy.options.order is not None else run.store.insights.job(stored_id)
    if holder is None or options_of(holder.options).copied_by != run.action_id.hex() or holder.args == copy.args:
        return copy_result(row, stored_id, created=created)
    ((stored_id, created),) = _write(run, [replace(copy, rerun=True)])
    if created:
        return copy_result(row, stored_id, created=True)
    return refused(row.id, f"the copy {id_text(stored_id)} has its unique key, and has taken its arguments", row.state)


def _write(run: ChangeRun, jobs: Sequence[NewJob]) -> Sequence[tuple[bytes, bool]]:
    return run.store.enqueue(jobs) if run.call is None else run.call.write_jobs(jobs)


def copy_result(row: JobRow, stored_id: bytes, *, created: bool) -> Change:
    """Return the result that says that a copy was enqueued, or that a job with the same unique key already existed."""
    if not created:
        return refused(row.id, f"job {id_text(stored_id)} already has its unique key", row.state)
    return done(row.id, f"{COPIED} as {id_text(stored_id)}", row.state)
