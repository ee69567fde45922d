"""The verbs cancel and purge, and the rule that neither undoes a flow unasked."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from relet.errors import Refused, UsageError
from relet.job.job import options_of
from relet.job.state import State
from relet.job.steps import UNDO_SUFFIX
from relet.operations.change_run import ChangeRequest, ChangeRun, ids_of, outcome, refused
from relet.operations.matching import PENDING_STATES, required_value
from relet.operations.operation import Input, Invocation
from relet.records.effects import count
from relet.records.formatting import plural
from relet.records.jobs import Change
from relet.store.db.ledger import Effect, note, note_steps
from relet.store.port.rows import JobRow
from relet.store.port.store import Store

UNFINISHED = (*PENDING_STATES, State.RUNNING)
MAX_FAMILY_JOBS = 1_000
"""The most jobs that `keep_steps` cancels in one transaction, unless they all belong to one selected job's family."""


def choice_of(params: Input) -> str:
    """Return the value for `ChangeRequest.flows`. Raises UsageError if the caller has made several choices."""
    choices = {"keep_steps": "keep", "undo_steps": "undo", "spare_flows": "spare"}
    chosen = [choice for field, choice in choices.items() if getattr(params, field)]
    if len(chosen) > 1:
        raise UsageError("Choose only one of keep_steps, undo_steps and spare_flows. Nothing was done.")
    return chosen[0] if chosen else ""


def spares_flows(request: ChangeRequest) -> bool:
    """Return whether a cancel leaves flows with steps to undo alone."""
    return request.flows == "spare" or not (request.flows or _is_named(request))


def _is_named(request: ChangeRequest) -> bool:
    """Return whether a request selects its jobs by id or by unique key."""
    query = request.query
    return request.ids is not None or any((query.unique, required_value(query, "unique"), required_value(query, "id")))


def require_choice(call: Invocation, request: ChangeRequest, rest: str) -> None:
    """Raise Refused if flows were spared although the caller has not asked for that. `rest` tells what was done.

    A command fails by itself, after it has listed what happened to each job.
    """
    if not request.flows and call.visitor.via != "cli" and (flows := count(call.ledger, Effect.FLOW_SPARED)):
        raise Refused(
            f"Spared {plural(flows, 'flow')} with finished steps to undo. {rest} To cancel such flows too, repeat the "
            "call with undo_steps, which reverses their steps, or with keep_steps. To spare them without this error, "
            "add spare_flows."
        )


def without_undo_jobs(store: Store, request: ChangeRequest, rows: Sequence[JobRow]) -> list[JobRow]:
    """Leave undo jobs, their child jobs and handlers out of the matches of a cancel, unless its filter names a task.

    Otherwise a long cancel would reach the jobs that are to clean up after it.
    """
    if request.verb not in ("cancel", "purge") or request.ids is not None or request.query.task:
        return list(rows)
    undoing = _flows_undone_by(store, rows)
    handlers = (
        set[bytes]() if request.includes_handlers else {row.id for row in rows if options_of(row.options).handles}
    )
    return [row for row in rows if row.id not in undoing and row.id not in handlers]


def _flows_undone_by(store: Store, rows: Sequence[JobRow]) -> dict[bytes, bytes]:
    """Return the flow to undo for each unfinished job that is an undo job, or the child job of one."""
    owners = {row.id: bytes.fromhex(flow) for row in rows if (flow := options_of(row.options).flow)}
    owners |= {row.id: row.id for row in rows if row.task.endswith(UNDO_SUFFIX) and not row.state.ended}
    flows = store.insights.flows_by_id(list(set(owners.values()))) if owners else ()
    undoes = {flow.job_id: flow.undoes for flow in flows if flow.undoes}
    return {job_id: undoes[owner] for job_id, owner in owners.items() if owner in undoes}


def note_undoable_steps(store: Store, effect: Effect, flow_ids: Iterable[bytes]) -> None:
    """Note an effect on those steps of these flows that have an undo."""
    note_steps(effect, (step for step in store.insights.finished_steps(flow_ids) if step.undo))


def check_flows(run: ChangeRun, rows: Sequence[JobRow]) -> dict[bytes, str]:
    """Return the jobs that a cancel must spare. Note what it does to the flows of the others.

    That is a forecast, because a cancel spreads through a family of flows only as workers run them.
    """
    undoing = _flows_undone_by(run.store, rows)
    if not undoing:
        return _check_families(run, rows)
    if _is_named(run.request) or run.request.flows == "keep":
        note_undoable_steps(run.store, Effect.STEPS_KEPT, undoing.values())
        return _check_families(run, rows)
    note(Effect.FLOW_SPARED, undoing.values())
    note(Effect.JOB_SPARED, undoing)
    spared = dict.fromkeys(undoing, "it undoes the steps of a flow, so only its id or keep_steps cancels it")
    return spared | _check_families(run, [row for row in rows if row.id not in spared])


def _check_families(run: ChangeRun, rows: Sequence[JobRow]) -> dict[bytes, str]:
    insights = run.store.insights
    # A job that was never claimed has no steps.
    job_ids = {row.id for row in rows if row.epoch or options_of(row.options).flow is not None}
    if not job_ids:
        return {}
    family = insights.family(job_ids, only_flows=True)
    spared = job_ids & family.jobs_that_undo if spares_flows(run.request) else set[bytes]()
    effect = Effect.FLOW_SPARED if spared else Effect.STEPS_KEPT if run.request.flows == "keep" else Effect.STEPS_UNDONE
    note(effect, family.flows_to_undo)
    note_undoable_steps(run.store, effect, family.flows_to_undo)
    note(Effect.JOB_SPARED, spared)
    if run.request.flows != "keep":  # That choice cancels the relatives itself, and reports each.
        ended = family.jobs.keys() - (family.jobs_that_undo if spared else set[bytes]())
        note(Effect.RELATIVE_ENDED, (ended | insights.unfinished_children(job_ids & ended)) - set(ids_of(rows)))
    return dict.fromkeys(spared, "its flow has steps to undo")


def cancel(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    if run.request.flows == "keep":
        states = _cancel_keeping_steps(run, [row.id for row in rows if row.id not in run.reached])
    else:
        found = run.store.cancel_many(ids_of(rows), run.reason, run.by, run.request.grace_us)
        states = {row.id: found[row.id] for row in rows}
    if run.action_id:
        current = run.store.insights.jobs_by_id(ids_of(rows))
        return [_own_result(run, row, current.get(row.id), states.get(row.id)) for row in rows]
    return [cancel_result(job_id, state) for job_id, state in states.items()]


def purge(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    """Cancel jobs without stopping a running one, or waiting for a locked one."""
    if run.request.flows == "keep":
        return cancel(run, rows)
    states = run.store.cancel_unlocked(ids_of(rows), run.reason)
    note(Effect.LOCKED_SKIPPED, (row.id for row in rows if row.id not in states))
    return [
        outcome(row.id, states[row.id], PENDING_STATES, "cancelled", "it is {}")
        if row.id in states
        else refused(row.id, "another transaction has locked it", row.state)
        for row in rows
    ]


def cancel_result(job_id: bytes, state: State | None) -> Change:
    did = "asked to cancel" if state is State.RUNNING else "cancelled"
    return outcome(job_id, state, UNFINISHED, did, "it has ended: {}")


def _cancel_keeping_steps(run: ChangeRun, job_ids: list[bytes]) -> Mapping[bytes, State | None]:
    """Cancel these jobs with their families. Return the previous state of each that the request had not reached yet."""
    if len(job_ids) > 1 and len(run.store.insights.family(job_ids).jobs) > MAX_FAMILY_JOBS:
        first = _cancel_keeping_steps(run, job_ids[: len(job_ids) // 2])
        return {**first, **_cancel_keeping_steps(run, [job_id for job_id in job_ids if job_id not in run.reached])}
    states = run.store.cancel_keeping_steps(job_ids, run.reason, run.by, run.request.grace_us) if job_ids else {}
    new = {job_id: state for job_id, state in states.items() if job_id not in run.reached}
    run.reached.update(new)
    if run.action_id:
        note(Effect.RELATIVE_ENDED, new.keys() - run.snapshots.keys())
    return new


def _own_result(run: ChangeRun, row: JobRow, current: JobRow | None, state: State | None) -> Change:
    """Count a job as cancelled by this bulk action only if the job's reason names the action.

    If two bulk actions both took credit for cancelling a job, undoing both would restore the job twice.
    """
    if current and any(run.reason in (text or "") for text in (current.error, current.cancel_asked)):
        return cancel_result(row.id, State.READY)
    result = cancel_result(row.id, state)
    return refused(row.id, "it was already being cancelled", state) if result.done else result
