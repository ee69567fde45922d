"""Apply a verb at once and for good, to one job or to many. A dry run applies it too, and rolls each batch back."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Any, TypeVar

from msgspec.structs import asdict, replace

from relet.errors import Contended
from relet.formats.ids import as_uuid
from relet.formats.moment import from_at_or_none
from relet.job.job import sort_id_of
from relet.operations import bulk
from relet.operations.bulk import Changes, Part
from relet.operations.cancels import without_undo_jobs
from relet.operations.change_run import ChangeRequest, ChangeRun, ids_of, outcome, refused
from relet.operations.matching import JobQuery
from relet.operations.operation import Invocation
from relet.operations.selection import ManyJobs, ids_in, matching_jobs
from relet.operations.verbs import VERBS, Verb, check_jobs
from relet.records.effects import with_effects
from relet.records.jobs import Change, JobChange
from relet.store.db.db_connection import SelfDeadlock
from relet.store.port.rows import JobRow

C = TypeVar("C", bound=Changes)
J = TypeVar("J", bound=JobChange)

MAX_REFUSALS_REPORTED = 100


def run_for_one(call: Invocation, verb: str, row: JobRow, **options: Any) -> ChangeRun:
    """Prepare the change of one job. `options` are fields of `ChangeRequest`."""
    run = ChangeRun.direct(call, ChangeRequest(verb, JobQuery(), [row.id], **options))
    run.is_single = True
    return run


def run_for_many(call: Invocation, verb: str, params: ManyJobs, **options: Any) -> ChangeRun:
    """Prepare the change of the jobs that `params` selects. Raises UsageError if it has no ids, filters or `all`."""
    bulk.require_selection(params, JobQuery)
    return ChangeRun.direct(call, ChangeRequest(verb, params, ids_in(params.ids), **options))


def change_one(call: Invocation, run: ChangeRun, row: JobRow, result_type: type[J] = JobChange) -> J:
    """Change one job, and record its states in the audit log."""
    call.audit.was = _audit_snapshot(row)
    rows, skipped = check_jobs(run, [row])
    change, *relatives = skipped or VERBS[run.request.verb].apply(run, rows)
    call.audit.done = change.done + len(relatives)
    if change.done:
        current = call.store.insights.job(row.id)
        call.audit.became = current and _audit_snapshot(current)
    return with_effects(result_type, call.ledger, **asdict(change))


def change_matching(call: Invocation, run: ChangeRun, params: ManyJobs, result_type: type[C] = Changes) -> C:
    """Change the jobs that the run's request selects, or with `dry_run` tell what that would do."""
    parts = matching_jobs(call, run.request.query, VERBS[run.request.verb].states, params.cursor)
    return change_many(call, run, parts, result_type, dry_run=params.dry_run)


def change_many(
    call: Invocation, run: ChangeRun, matches: Iterable[Part[JobRow]], result_type: type[C], *, dry_run: bool
) -> C:
    """Change the request's jobs, a batch per transaction. `matches` is read only if the request has no ids."""
    steady = call.app.clock.steady
    until = None if call.time_limit_us is None else steady() + call.time_limit_us
    totals = Counter[str]()
    refusals = list[Change]()
    stop: dict[str, Any] = {}
    with bulk.counting(call) as count:
        for rows, cursor in _selected(run, matches):
            # Stop only between parts. The search continues at the start of one, where a dry run would count jobs twice.
            if until is not None and steady() > until:
                stop = {"more": True, "next": cursor}
                break
            for changes in _change_part(call, run, rows, dry_run=dry_run):
                skipped = [change for change in changes if change.why]
                changed = sum(change.done for change in changes)
                count(changed)
                totals.update(matched=len(changes), done=changed, skipped=len(skipped))
                refusals += skipped[: MAX_REFUSALS_REPORTED - len(refusals)]
                report_results(call, changes, dry_run=dry_run)
                call.report_progress(changed=changed)
    counts = {name: totals[name] for name in ("matched", "done", "skipped")}
    return with_effects(result_type, call.ledger, refused=refusals, **counts, **stop)


def _selected(run: ChangeRun, matches: Iterable[Part[JobRow]]) -> Iterator[Part[JobRow]]:
    request = run.request
    if request.ids is not None:
        matches = [Part(list(run.store.insights.jobs_by_id(request.ids).values()))]
    if not VERBS[request.verb].oldest_first:
        yield from (Part(without_undo_jobs(run.store, request, rows), cursor) for rows, cursor in matches)
        return
    # Keep only the ids, to save memory. Each part gets the cursor that repeats the whole search.
    parts = iter(matches)
    first = next(parts, Part[JobRow]([]))
    sort_ids = {row.id: sort_id_of(row.id, row.options) for part in chain([first], parts) for row in part.items}
    ordered = sorted(sort_ids, key=sort_ids.__getitem__)
    for job_ids in [ordered] if request.ids is not None else bulk.in_batches(ordered):
        yield Part(list(run.store.insights.jobs_by_id(job_ids).values()), first.cursor)


def _change_part(call: Invocation, run: ChangeRun, rows: Sequence[JobRow], *, dry_run: bool) -> Iterator[list[Change]]:
    """Change the jobs a batch at a time, and yield the results of each batch. The jobs of `ids` are all in one part."""
    verb = VERBS[run.request.verb]
    for batch in bulk.in_batches([row for row in rows if call.confirmed is None or row.id in call.confirmed]):
        passed, skipped = check_jobs(run, batch)
        apply = partial(verb.apply, run, passed)
        yield ([] if not passed else rehearse_batch(call, verb, passed, apply) if dry_run else apply()) + skipped
    found = set(ids_of(rows))
    yield [refused(job_id, "there is no such job", None) for job_id in run.request.ids or () if job_id not in found]


def rehearse_batch(
    call: Invocation, verb: Verb, rows: Sequence[JobRow], apply: Callable[[], list[Change]]
) -> list[Change]:
    """Call `apply`, and roll it back. Once a rehearsal has had to stop, only compare each job's state with the verb's."""
    changes = None
    if not call.ledger.is_partial:
        try:
            with call.store.rehearsal(call.ledger):
                changes = apply()
        except (Contended, SelfDeadlock):
            call.ledger.is_partial = True
    if changes is None:
        changes = [outcome(row.id, row.state, verb.states, "", "it is {}") for row in rows]
    return [replace(change, done=False, did="") for change in changes]


def report_results(call: Invocation, changes: Iterable[Change], *, dry_run: bool) -> None:
    for change in changes:
        if call.on_item is not None:
            call.on_item(change)
        if change.why:
            call.ledger.refusals[as_uuid(change.id).bytes] = change.why
        elif dry_run:
            call.ledger.previewed.add(as_uuid(change.id).bytes)


def _audit_snapshot(row: JobRow) -> dict[str, Any]:
    return {"state": row.state, "priority": row.priority, "due": from_at_or_none(row.run_at)}
