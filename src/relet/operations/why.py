"""The operation that explains why a job is not running, or how it finished."""

from __future__ import annotations

from shlex import quote
from uuid import UUID

from msgspec.structs import replace

from relet.errors import NotFound, StepFailed
from relet.formats.ids import id_text
from relet.formats.textsafe import one_line
from relet.job.job import options_of
from relet.job.outcome import Ended
from relet.job.settlement import DeadReason
from relet.job.state import State
from relet.job.steps import StepRow, StepState
from relet.operations.operation import Invocation, query
from relet.operations.selection import OneJob, require_job
from relet.records.jobs import WhyJob
from relet.records.workers import WorkerAdvice
from relet.rules.why.flows import explain_children, explain_undo, explain_waits
from relet.rules.why.interruptions import advice_for_child, advice_for_flow, advice_for_undo
from relet.rules.why.jobs import JobSituation, explain
from relet.store.flows.waits import closed_breakers
from relet.store.port.rows import JobRow
from relet.store.port.store import Insights


@query("jobs.why", "/jobs/{id}/why")
def why(call: Invocation, params: OneJob) -> WhyJob:
    """Explain why a job is not running, or how it finished."""
    row = require_job(call.store, params.id)
    situation = call.store.insights.why(row.id)
    if situation is None:
        raise NotFound(f"Job {params.id} was deleted while its state was being read.")
    # On the command line, do not look up the task's retry limit, because that would import the user's code.
    task = None if call.visitor.via == "cli" else call.app.tasks.get(row.task)
    if task is not None and not task._spec.is_adapted and situation.max_attempts is None:
        situation = replace(situation, max_attempts=int(task._spec.retry.max), outage_attempts=task._spec.retry.outage)
    advice = WorkerAdvice(call.store.insights, call.loaded_tasks)
    situation = replace(situation, worker_kind=advice.kind_for(row.task, row), store=call.app.settings.whole_url)
    if row.state is State.DEAD:
        insights = call.store.insights
        dead_advice = _advice_after_interruption(insights, row) or _advice_on_obstacles(insights, row)
        situation = replace(situation, dead_advice=dead_advice)
        if situation.dead_reason == DeadReason.HELD and not dead_advice and (letter := insights.dead_letter(row.id)):
            remedy = one_line(f"{letter.hold_cause} {letter.remedy}" if letter.hold_cause else letter.error)
            advice_for_hold = f"{remedy} Only after that change: relet dead retry {id_text(row.id)}"
            situation = replace(situation, error="", attempt=0, dead_advice=advice_for_hold)
        elif not dead_advice and situation.dead_reason != DeadReason.INTERRUPTED:
            situation = replace(situation, dead_advice=_advice_on_newer_job(row))
    sentences = _explain_job(call.store.insights, situation)
    return WhyJob(UUID(bytes=row.id), row.state, sentences)


def _advice_after_interruption(insights: Insights, row: JobRow) -> str:
    """Return the advice for a flow's interrupted child job, or for a job whose retry would repeat one, or else ""."""
    interrupted = insights.interrupted_jobs([row.id]).get(row.id)
    if interrupted is None:
        return ""
    if (flow := insights.flow(row.id)) is not None:
        if flow.undoes:
            return advice_for_undo(id_text(row.id), id_text(interrupted))
        return advice_for_flow(id_text(interrupted), is_undone=flow.released)
    options = options_of(row.options)
    if options.flow is None or (parent := insights.flow(bytes.fromhex(options.flow))) is None:
        return ""
    is_given_up = options.discarded or parent.released or parent.state is State.CANCELLED
    if not is_given_up and parent.state is State.SUCCEEDED:
        return ""
    return advice_for_child(id_text(row.id), id_text(parent.job_id), is_given_up=is_given_up)


def _advice_on_obstacles(insights: Insights, row: JobRow) -> str:
    """Return the advice for a dead job whose plain retry would be refused because of its flow, or else ""."""
    obstacles = insights.obstacles(row)
    job_id = id_text(row.id)
    if obstacles.is_undone:
        return f"It cannot be retried after its undo. To run all its steps a second time: relet jobs again {job_id}"
    if late := obstacles.late_step:
        return (
            f"It ran {one_line(late.label)} after its failure. If that has reversed an earlier step, retry from there. "
            f"Otherwise: relet dead retry {job_id} --from {quote(one_line(late.label))}"
        )
    if obstacles.is_given_up:
        return (
            "It cannot be retried, because its flow was cancelled, undone or retried from an earlier step. Check the "
            f"flow: relet why {id_text(bytes.fromhex(options_of(row.options).flow or ''))}"
        )
    return ""


def _advice_on_newer_job(row: JobRow) -> str:
    """Return the advice for a dead job that a newer one with its key makes obsolete, or else "".

    Looking for that job could read many finished ones, so it is left to the dry run.
    """
    options = options_of(row.options)
    if options.unique is None or not options.rerun:
        return ""
    return (
        "A retry can overwrite newer data if a later job has used the same unique key. Check that first: "
        f"relet dead retry {id_text(row.id)} --dry-run"
    )


def _explain_job(insights: Insights, job: JobSituation) -> list[str]:
    flow = insights.flow(job.job_id)
    if flow is None or job.state is State.SUCCEEDED:
        return explain(job)
    if flow.undoes and job.state is State.WAITING:
        command = f"relet why {id_text(flow.undoes)}"
        return [f"This is an undo job, which runs only if its flow is abandoned. Check the flow: {command}"]
    rows = [row for row in insights.steps(job.job_id, only_open=not job.state.ended) if row.round == flow.round]
    failed = [row for row in rows if row.state is StepState.FAILED and row.label in job.error]
    job = replace(job, is_flow=True)
    if failed and job.dead_reason in (DeadReason.REJECTED, DeadReason.PERMANENT):
        job = _blame_step(job, failed[-1])
    if job.state.ended and flow.undoes is None:
        children = explain_children(job.id, rows) if job.state is State.DEAD and not flow.released else ()
        undo = explain_undo(job.id, flow.undo_id, flow.undo_state, rows) if flow.undo_id and flow.undo_state else ()
        return [*explain(job), *children, *undo]
    is_waiting = job.last_ended == Ended.WAIT and (job.run_at or 0) > job.now
    if not is_waiting:
        return explain(job)
    closed = closed_breakers(insights, rows)
    rows = [_after_breaker_closed(row, job) if row.awaited_breaker in closed else row for row in rows]
    return explain(replace(job, flow_waits=tuple(explain_waits(job.id, rows))))


def _blame_step(job: JobSituation, step: StepRow) -> JobSituation:
    """Explain a dead flow by its failed step and that step's tries, unless the flow's own code raised the error."""
    if job.dead_reason == DeadReason.PERMANENT and StepFailed.__name__ not in job.error:
        return job
    tries = f" after {step.tries} tries" if step.tries > 1 else ""
    return replace(job, dead_reason=f"step {one_line(step.label)} failed{tries}", error=step.error, attempt=0)


def _after_breaker_closed(row: StepRow, job: JobSituation) -> StepRow:
    """Correct the due time and the error of a step whose circuit breaker has closed. It runs when its flow resumes."""
    return replace(row, due_at=job.run_at, error=f"breaker {row.awaited_breaker} has closed")
