"""Erase a customer: first their schedules, then their jobs, and last their settings and history.

The settings go last, so that a pause holds for as long as a job could start. An erasure stores no progress. Each call finds
what is left, and it therefore keeps a job for as long as only that job leads to a copy of its result.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from relet.errors import Refused, UsageError
from relet.formats.envelope import key_of
from relet.formats.redact import redact
from relet.job.job import options_of
from relet.job.state import State
from relet.operations.bulk import Changes, Part, in_batches
from relet.operations.bulk_steps import request_of
from relet.operations.change_run import ChangeRequest, ChangeRun
from relet.operations.customers import OneCustomer
from relet.operations.direct_changes import change_many
from relet.operations.guessed_customers import refuse_guess_for_erasure
from relet.operations.matching import (
    PENDING_STATES,
    JobQuery,
    build_matcher,
    required_value,
    scan_jobs,
    with_shared_jobs,
)
from relet.operations.operation import Invocation, act
from relet.operations.verbs import VERBS
from relet.operations.visitor import Role
from relet.records.admin import Erasure
from relet.records.effects import with_effects
from relet.records.record import decode_object
from relet.rules.limits.customer import ARGS, CUSTOMER, TENANT, all_hold_names, checked_field, customer_of, field_value
from relet.rules.schedules.schedule import Schedule, ScheduleKind
from relet.store.connections.current import RUNNING
from relet.store.db.ledger import Effect
from relet.store.port.access import AuditRow
from relet.store.port.page import MAX_PAGE_SIZE
from relet.store.port.rows import JobRow

_REASON = "its customer was erased"
_FINISHED = (State.SUCCEEDED, State.CANCELLED)

# The keys of `Erasure.left`.
UNFINISHED = "jobs that are not erased yet"
TIED = "jobs that are tied to other work"
COPIED = "results in unfinished flows"
UNDOABLE = "jobs of flows with steps to undo"
OTHERS = "jobs of another customer"
SHARED = "shared jobs that their jobs have enqueued"
CALLER = "jobs that run this erasure"
ROUTINES = "routines in your code"
BUDGETS = "budgets for this customer"


class EraseCustomer(OneCustomer):
    """The customer to erase."""

    undo_steps: bool = False
    """Also cancel the flows that have steps to undo, and reverse those steps."""
    keep_steps: bool = False
    """Also cancel those flows, but keep their steps."""
    dry_run: bool = False


class _Job(NamedTuple):
    """The part of a job's row that stays in memory during an erasure."""

    state: State
    customer: str
    flow_id: bytes | None
    """The flow whose child the job is."""

    @classmethod
    def of(cls, row: JobRow) -> _Job:
        options = options_of(row.options)
        return cls(row.state, customer_of(options), bytes.fromhex(options.flow) if options.flow else None)


@act("customers.erase", "/customers/erase", role=Role.ADMIN)
def erase(call: Invocation, params: EraseCustomer) -> Erasure:
    """Delete a customer's jobs, dead letters, schedules, pauses and plans for good.

    Unfinished jobs are cancelled first. Repeat the request until it is `done`, and read `left` for what remains.
    """
    _check(params)
    if call.store.insights.has_move_record():
        raise Refused(
            "A move has not finished, and may still bring jobs of this customer, so nothing was erased. Repeat this when "
            "relet move has ended."
        )
    if params.field == CUSTOMER:
        refuse_guess_for_erasure(call, params.value)
    schedules = _schedules_of(call, params)
    names = [schedule.name for schedule in schedules if schedule.kind is ScheduleKind.SCHEDULE]
    if names and not params.dry_run:
        _mute_handlers(call, params)  # Deleting a schedule cancels its queued runs.
        for name in names:
            _erase_schedule(call, name)
    erased, left = (_preview_jobs if params.dry_run else _erase_jobs)(call, params)
    call.ledger.jobs.pop(Effect.HANDLER_STARTED, None)
    left[ROUTINES] = len(schedules) - len(names)
    done = not any(count for what, count in left.items() if what not in (CALLER, OTHERS, SHARED))
    if params.field in (CUSTOMER, TENANT):
        left[BUDGETS] = sum(budget.rule.tenant == params.value for budget in call.store.insights.budgets())
    if not params.dry_run:
        call.audit.done = erased
        if done:
            left.update(f"keys of limit {name}" for name in _erase_settings(call, params))
            _erase_history(call, params)
    return with_effects(Erasure, call.ledger, jobs=erased, schedules=len(names), left=dict(+left), done=done)


def _check(params: EraseCustomer) -> None:
    checked_field(params.field)
    if params.undo_steps and params.keep_steps:
        raise UsageError("Choose only one of keep_steps and undo_steps. Nothing was done.")
    if redact(params.value) != params.value:
        raise UsageError(
            "This value looks like a secret and is always redacted, so it cannot identify a customer. Nothing was done."
        )


def _fields_of(params: EraseCustomer) -> tuple[str, ...]:
    """Return the fields under which a pause or a request names this customer."""
    return (params.field,) if params.field.startswith(ARGS) else (CUSTOMER, TENANT)


def _query_of(params: EraseCustomer) -> JobQuery:
    if params.field.startswith(ARGS):
        return JobQuery(args=[f"{params.field.removeprefix(ARGS)}={params.value}"])
    return JobQuery(tenant=params.value)


# ── Schedules ──


def _schedules_of(call: Invocation, params: EraseCustomer) -> list[Schedule]:
    def is_theirs(schedule: Schedule) -> bool:
        customer = customer_of(schedule.options)
        if params.field.startswith(ARGS):
            return customer in ("", params.value) and field_value(params.field, schedule.args, None) == params.value
        return customer == params.value

    return [row.definition for row in call.store.insights.schedules() if is_theirs(row.definition)]


def _erase_schedule(call: Invocation, name: str) -> None:
    call.store.delete_schedule(name, call.by)
    call.store.erase_firings(name)
    for page in _audit_pages(call, subject=name):
        call.store.blank_audit([entry for entry in page if entry.act.startswith("schedules.")])


# ── Jobs ──


def _erase_jobs(call: Invocation, params: EraseCustomer) -> tuple[int, Counter[str]]:
    """Cancel and delete the customer's jobs. Return how many were deleted, and how many are left for each reason."""
    jobs, kept = _mute_handlers(call, params)
    is_late = _apply(call, params, "cancel", jobs, kept).more
    erased = 0
    # Deleting a dead job frees the jobs that it needed, so repeat until a pass deletes nothing.
    while not is_late:
        jobs = _read_jobs(call, jobs)
        kept = _jobs_to_keep(call, params, jobs)
        jobs |= _cancel_undo_jobs(call, params, jobs, kept)
        results = [_apply(call, params, verb, jobs, kept) for verb in ("delete dead", "delete")]
        deleted = sum(result.done for result in results)
        erased += deleted
        is_late = any(result.more for result in results)
        if not deleted:
            break
    jobs, shared = _find_jobs(call, params)
    call.ledger.refusals = {job_id: why for job_id, why in call.ledger.refusals.items() if job_id in jobs}
    if _only_undo_jobs_remain(call, params, jobs):
        _erase_holds(call, params)
    reasons = _reasons(call, jobs, _jobs_to_keep(call, params, jobs))
    return erased, _count_left({job_id: reasons.get(job_id, UNFINISHED) for job_id in jobs}, jobs, shared)


def _mute_handlers(call: Invocation, params: EraseCustomer) -> tuple[dict[bytes, _Job], dict[bytes, str]]:
    """Keep the jobs that will be erased from starting handlers. Return the customer's jobs, and those that must be kept.

    This comes before the first cancel, which can reach other jobs through their dependencies.
    """
    jobs, _ = _find_jobs(call, params)
    kept = _jobs_to_keep(call, params, jobs)
    doomed = [job_id for job_id in jobs if job_id not in kept and (call.confirmed is None or job_id in call.confirmed)]
    for batch in in_batches(doomed):
        is_spared = not (params.undo_steps or params.keep_steps)
        spared = call.store.insights.family(batch, only_flows=True).jobs_that_undo if is_spared else ()
        call.store.mute_handlers([job_id for job_id in batch if job_id not in spared])
    return jobs, kept


def _preview_jobs(call: Invocation, params: EraseCustomer) -> tuple[int, Counter[str]]:
    """Count the jobs like `_erase_jobs`, but include those that only a later call can delete, such as running ones."""
    jobs, shared = _find_jobs(call, params)
    kept = _jobs_to_keep(call, params, jobs)
    call.time_limit_us = None
    for verb in ("cancel",) if params.keep_steps else ("cancel", "delete dead"):
        _apply(call, params, verb, jobs, kept)
    reasons = _reasons(call, jobs, kept)
    # The result in a flow that is itself erased is no obstacle.
    erasable = jobs.keys() - reasons.keys()
    erasable |= {job_id for job_id in jobs if reasons.get(job_id) == COPIED and jobs[job_id].flow_id in erasable}
    call.ledger.previewed |= erasable
    return len(erasable), _count_left({job_id: reasons[job_id] for job_id in jobs.keys() - erasable}, jobs, shared)


def _count_left(reasons: Mapping[bytes, str], jobs: Collection[bytes], shared: Iterable[bytes]) -> Counter[str]:
    """Count the jobs that are left by their reason. Of the shared jobs, only those that can go keep the erasure open."""
    kept = (job_id for job_id in shared if job_id not in jobs or reasons.get(job_id, UNFINISHED) != UNFINISHED)
    return Counter({**reasons, **dict.fromkeys(kept, SHARED)}.values())


def _reasons(call: Invocation, jobs: Mapping[bytes, _Job], kept: Mapping[bytes, str]) -> dict[bytes, str]:
    """Add to `kept` the flows that a verb has skipped because of their steps, and the undo jobs of all these."""
    undo_jobs = _pending_undo_jobs(call, jobs)
    refused = call.ledger.refusals.keys() & undo_jobs.values()
    undoable = {step.flow_id for step in call.store.insights.finished_steps(refused) if step.undo}
    skipped = call.ledger.jobs[Effect.JOB_SPARED] | undoable
    reasons = dict.fromkeys(skipped, UNDOABLE) | dict(kept)
    return {job_id: reasons[flow_id] for job_id, flow_id in undo_jobs.items() if flow_id in reasons} | reasons


def _pending_undo_jobs(call: Invocation, jobs: Mapping[bytes, _Job]) -> dict[bytes, bytes]:
    """Return the flow of each undo job that is not running and has not ended."""
    pending = [job_id for job_id, job in jobs.items() if job.state in PENDING_STATES]
    rows = (row for batch in in_batches(pending) for row in call.store.insights.flows_by_id(batch))
    return {row.job_id: row.undoes for row in rows if row.undoes is not None}


def _only_undo_jobs_remain(call: Invocation, params: EraseCustomer, jobs: Mapping[bytes, _Job]) -> bool:
    """Return whether a pause would only keep cancelled flows from ending, and ending it reverses no step unasked."""
    undo_jobs = _pending_undo_jobs(call, jobs)
    unfinished = {job_id for job_id, job in jobs.items() if not job.state.ended and job.flow_id not in undo_jobs}
    if not undo_jobs or unfinished - undo_jobs.keys() - _calling_jobs(call):
        return False
    return params.undo_steps or not any(step.undo for step in call.store.insights.finished_steps(undo_jobs.values()))


def _cancel_undo_jobs(
    call: Invocation, params: EraseCustomer, jobs: Mapping[bytes, _Job], kept: Collection[bytes]
) -> dict[bytes, _Job]:
    """Cancel and return the undo jobs of deleted flows. With `keep_steps`, include those that dead flows hold back."""
    undo_jobs = _pending_undo_jobs(call, jobs)
    flows = _read_jobs(call, undo_jobs.values())

    def is_unwanted(job_id: bytes, flow_id: bytes) -> bool:
        if flow_id not in flows:
            return True
        is_held = flows[flow_id].state is State.DEAD and jobs[job_id].state is State.WAITING
        return (
            params.keep_steps
            and is_held
            and flow_id not in kept
            and (call.confirmed is None or flow_id in call.confirmed)
        )

    job_ids = [job_id for job_id, flow_id in undo_jobs.items() if is_unwanted(job_id, flow_id)]
    for batch in in_batches(job_ids):
        call.store.cancel_many(batch, _REASON, call.by, 0)
    return _read_jobs(call, job_ids)


def _find_jobs(call: Invocation, params: EraseCustomer) -> tuple[dict[bytes, _Job], set[bytes]]:
    """Return the jobs to erase, with the undo jobs of their flows, and all shared jobs, erasable or not."""
    query = _query_of(params)
    own = build_matcher(lambda: call.store, query)
    jobs: dict[bytes, _Job] = {}
    shared: set[bytes] = set()
    for page in scan_jobs(call.store, with_shared_jobs(own, query.tenant), None):
        flows = call.store.insights.flows_by_id([row.id for row in page.rows]) if page.rows else ()
        undoing = {flow.job_id for flow in flows if flow.undo_state not in (None, *_FINISHED)}
        shared.update(row.id for row in page.rows if not own.matches(row))
        rows = (row for row in page.rows if row.id not in shared or (row.state in _FINISHED and row.id not in undoing))
        jobs |= {row.id: _Job.of(row) for row in rows}
        jobs |= _read_jobs(call, [flow.undo_id for flow in flows if flow.undo_id and flow.job_id in jobs])
        call.report_progress(searched=page.searched)
    return jobs, shared


def _read_jobs(call: Invocation, job_ids: Iterable[bytes]) -> dict[bytes, _Job]:
    return {row.id: _Job.of(row) for part in _parts(call, job_ids) for row in part.items}


def _parts(call: Invocation, job_ids: Iterable[bytes]) -> Iterator[Part[JobRow]]:
    for batch in in_batches(list(job_ids)):
        yield Part(list(call.store.insights.jobs_by_id(batch).values()))


def _apply(
    call: Invocation, params: EraseCustomer, verb: str, jobs: Mapping[bytes, _Job], kept: Collection[bytes]
) -> Changes:
    """Apply a verb to the jobs that are in one of its states and are not kept. Waiting jobs go first, or they could start."""
    request = ChangeRequest(
        verb,
        _query_of(params),
        note=_REASON,
        grace_us=call.app.settings.cancel_grace_us,
        flows="undo" if params.undo_steps else "keep" if params.keep_steps else "spare",
        includes_handlers=True,
    )
    states = VERBS[verb].states
    job_ids = [job_id for state in states for job_id, job in jobs.items() if job.state is state and job_id not in kept]
    return change_many(call, ChangeRun.direct(call, request), _parts(call, job_ids), Changes, dry_run=params.dry_run)


def _jobs_to_keep(call: Invocation, params: EraseCustomer, jobs: Mapping[bytes, _Job]) -> dict[bytes, str]:
    """Return the jobs that must not be cancelled or deleted now, each with its key in `Erasure.left`."""
    callers = _calling_jobs(call)
    others = {job_id for job_id, job in jobs.items() if job.customer not in ("", params.value)}
    ties = _ties(call, params, jobs, callers)
    unvisited = [job_id for job_id in ties if job_id not in jobs or job_id in others or job_id in callers]
    kept: dict[bytes, str] = {}
    while unvisited:
        reached = ties[unvisited.pop()] - kept.keys()
        kept |= dict.fromkeys(reached, TIED)
        unvisited += reached
    copies = call.store.insights.copied_by({job.flow_id for job in jobs.values() if job.flow_id and job.state.ended})
    kept |= {job_id: COPIED for job_id in copies if job_id in jobs and jobs[job_id].state.ended}
    # What the caller itself still needs cannot go before the erasure has returned.
    needed = {job_id for caller in callers for job_id in ties[caller] if job_id in jobs and jobs[job_id].state.ended}
    needed |= {job_id for job_id, why in kept.items() if why == COPIED and copies[job_id] in callers}
    return kept | dict.fromkeys(others, OTHERS) | dict.fromkeys(callers | needed, CALLER)


def _ties(
    call: Invocation, params: EraseCustomer, jobs: Mapping[bytes, _Job], callers: Collection[bytes]
) -> defaultdict[bytes, set[bytes]]:
    """Return, for any job, those of `jobs` whose erasure would cancel it, fail it, or take its input away."""
    ties = defaultdict[bytes, set[bytes]](set)
    for batch in in_batches(list(jobs)):
        for job_id, other in call.store.insights.needed_by(batch):
            ties[other].add(job_id)
        steps = call.store.insights.open_steps([job_id for job_id in batch if not jobs[job_id].state.ended])
        flow_ids = {step.child_id: step.job_id for rows in steps.values() for step in rows if step.child_id}
        # A child without a customer only does its flow's work, and ends with it.
        for child_id, child in _read_jobs(call, flow_ids).items():
            if child.customer not in ("", params.value) or child_id in jobs or child_id in callers:
                ties[child_id].add(flow_ids[child_id])
    return ties


def _calling_jobs(call: Invocation) -> set[bytes]:
    """Return the job that has called the erasure, if any, with the flows above it and their undo jobs."""
    running = RUNNING.get(None)
    level = {claim.job_id for claim in running.running_claims} if running else set[bytes]()
    callers = set[bytes]()
    while level:
        callers |= level
        flows = call.store.insights.flows_by_id(list(level))
        related = [job.flow_id for job in _read_jobs(call, level).values()]
        related += [job_id for flow in flows for job_id in (flow.undo_id, flow.undoes)]
        level = {job_id for job_id in related if job_id} - callers
    return callers


# ── Settings and history ──


def _erase_holds(call: Invocation, params: EraseCustomer) -> None:
    for name in all_hold_names(params.field, params.value):
        # Only a hold that is still stored can wake the jobs that it has postponed.
        if call.store.end_hold(name):
            while call.store.wake_held(MAX_PAGE_SIZE) >= MAX_PAGE_SIZE:
                call.yield_connection()
        call.store.erase_hold(name)


def _erase_settings(call: Invocation, params: EraseCustomer) -> list[str]:
    """Delete the customer's holds, weights and plans. Return the limits that still have a key like their id."""
    _erase_holds(call, params)
    if params.field.startswith(ARGS):
        return []
    call.store.erase_tenant(params.value)
    keys = call.store.erase_limit_keys(params.value)
    return [*keys.in_use, *keys.other_limits]


def _erase_history(call: Invocation, params: EraseCustomer) -> None:
    """Delete the bulk actions whose filter is this customer, and blank the audited requests about them."""
    for action in list(call.store.insights.all_bulk_actions()):
        if not key_of(action.request) and _selects_customer(request_of(action).query, params):
            call.store.move_bulk(action.id, ("selecting", "running", "undoing"), "stopped")
            call.store.erase_bulk_action(action.id)
    limits = call.store.insights.customer_limits()
    for page in _audit_pages(call):
        if entries := [entry for entry in page if _is_about_customer(entry, params, limits)]:
            call.store.blank_audit(entries)


def _selects_customer(query: JobQuery, params: EraseCustomer) -> bool:
    if params.field.startswith(ARGS):
        return query.args == _query_of(params).args
    return params.value in (query.customer, query.tenant, *(required_value(query, name) for name in (CUSTOMER, TENANT)))


def _is_about_customer(entry: AuditRow, params: EraseCustomer, limits: Collection[str]) -> bool:
    """Return whether a request names the customer in a field that takes a customer. Erasures stay on record."""
    asked = decode_object(entry.asked)
    noun = entry.act.partition(".")[0]
    if noun == "customers":
        return (
            entry.act != erase.name and asked.get("value") == params.value and asked.get("field") in _fields_of(params)
        )
    if params.field.startswith(ARGS):
        return asked.get("args") == _query_of(params).args
    has_customer_key = noun == "budgets" or (noun == "limits" and asked.get("name") in limits)
    return params.value in (asked.get(CUSTOMER), asked.get(TENANT), has_customer_key and asked.get("key"))


def _audit_pages(call: Invocation, subject: str = "") -> Iterator[list[AuditRow]]:
    before = None
    while page := call.store.audits(subject=subject, before=before, limit=MAX_PAGE_SIZE):
        yield page
        before = page[-1].id
        call.yield_connection()
