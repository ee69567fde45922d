"""Apply a verb at once and for good, to one job or to many. A dry run applies it too, and rolls each batch back."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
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
from relet.operations.change_run import ChangeRequest, ChangeRun, outcome, refused
from relet.operations.effects import with_effects
from relet.operations.matching import JobQuery
from relet.operations.operation import Invocation
from relet.operations.selection import ManyJobs, ids_in, matching_jobs
from relet.operations.verbs import VERBS, Verb, check_jobs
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
    matched = skipped = 0
    refusals = list[Change]()
    stop: dict[str, Any] = {}
    with bulk.counting(call) as count:
        for jobs, cursor in _selected(run, matches):
            # The search would continue at the start of a part, where a dry run would count some jobs twice.
            for batch, _ in bulk.in_parts(jobs) if jobs else [Part(jobs)]:
                if until is not None and steady() > until and (not dry_run or batch[:1] == jobs[:1]):
                    stop = {"more": True, "next": cursor}
                    break
                changes = _change_batch(call, run, batch, dry_run=dry_run)
                changed = sum(change.done for change in changes)
                count(changed)
                matched += len(changes)
                skipped += sum(bool(change.why) for change in changes)
                refusals += [change for change in changes if change.why][: MAX_REFUSALS_REPORTED - len(refusals)]
                if call.on_item is not None:
                    for change in changes:
                        call.on_item(change)
                call.report_progress(changed=changed)
            if stop:
                break
    done = 0 if dry_run else matched - skipped
    return with_effects(result_type, call.ledger, matched=matched, done=done, refused=refusals, skipped=skipped, **stop)


Selected = JobRow | bytes
"""A job's row, or its id if the row has yet to be read."""


def _selected(run: ChangeRun, matches: Iterable[Part[JobRow]]) -> Iterator[Part[Selected]]:
    request = run.request
    oldest_first = VERBS[request.verb].oldest_first
    if request.ids is not None:
        sort_id = run.store.insights.sort_ids(request.ids).__getitem__
        return bulk.in_parts(sorted(request.ids, key=sort_id) if oldest_first else request.ids)
    if not oldest_first:
        return (Part(without_undo_jobs(run.store, request, rows), cursor) for rows, cursor in matches)
    parts = iter(matches)
    first = next(parts, Part[JobRow]([]))
    sort_ids = {row.id: sort_id_of(row.id, row.options) for part in chain([first], parts) for row in part.items}
    # Each part gets the cursor that repeats the whole search.
    return bulk.in_parts(sorted(sort_ids, key=sort_ids.__getitem__), first.cursor)


def _change_batch(call: Invocation, run: ChangeRun, batch: Sequence[Selected], *, dry_run: bool) -> list[Change]:
    jobs = {job if isinstance(job, bytes) else job.id: job for job in batch}
    jobs = {job_id: job for job_id, job in jobs.items() if call.confirmed is None or job_id in call.confirmed}
    unread = [job for job in jobs.values() if isinstance(job, bytes)]
    read = call.store.insights.jobs_by_id(unread) if unread else {}
    found = [row for job in jobs.values() if (row := read.get(job) if isinstance(job, bytes) else job)]
    rows, changes = check_jobs(run, found)
    changes += [refused(job_id, "there is no such job", None) for job_id in unread if job_id not in read]
    verb = VERBS[run.request.verb]
    if rows:
        changes[:0] = (
            rehearse_batch(call, verb, rows, lambda: verb.apply(run, rows)) if dry_run else verb.apply(run, rows)
        )
    note_results(call, changes, dry_run=dry_run)
    return changes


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


def note_results(call: Invocation, changes: Iterable[Change], *, dry_run: bool) -> None:
    for change in changes:
        if change.why:
            call.ledger.refusals[as_uuid(change.id).bytes] = change.why
        elif dry_run:
            call.ledger.previewed.add(as_uuid(change.id).bytes)


def _audit_snapshot(row: JobRow) -> dict[str, Any]:
    return {"state": row.state, "priority": row.priority, "due": from_at_or_none(row.run_at)}
