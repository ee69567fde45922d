"""Operations that change a job's priority or due time, or take a running job from its worker."""

from __future__ import annotations

from relet.formats.textsafe import storable
from relet.job.job import to_priority
from relet.job.outcome import Ended, Outcome
from relet.job.settlement import Policy, SettleAnswer, settle
from relet.job.state import State
from relet.operations.bulk import Changes
from relet.operations.operation import Invocation, act
from relet.operations.selection import ManyJobs, OneJob, StateRule, Step, change_each, change_many, change_one
from relet.records.formatting import parse_due_time
from relet.records.jobs import Change
from relet.runtime.clock import jitter
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates

_NOT_PENDING = "it is {}, so it is no longer pending"
POSTPONE = StateRule([State.SCHEDULED, State.WAITING, State.READY], "put off", _NOT_PENDING)
"""The states in which a job can be postponed. A bulk action works through them in this order.

`SCHEDULED` must come first. Postponed jobs move to that state, so the action would otherwise find them a second time.
`EXPEDITE` uses the reverse order, because making jobs due now moves them out of `SCHEDULED`.
"""
EXPEDITE = StateRule(POSTPONE.states[::-1], "due now", _NOT_PENDING)
PRIORITIZE = StateRule(EXPEDITE.states, "given another priority", _NOT_PENDING)
RELEASE = StateRule([State.RUNNING], "taken back", "it is {}, not running")


class PrioritizeJob(OneJob):
    """A pending job and its new priority."""

    priority: int | str
    """The priority: low, normal, high, critical, or a number. Jobs with a higher priority start first."""


@act("jobs.prioritize", "/jobs/{id}/prioritize")
def prioritize(call: Invocation, params: PrioritizeJob) -> Change:
    """Change the priority of a job that has not started."""
    priority = to_priority(params.priority)
    return change_one(call, params.id, PRIORITIZE, lambda job_id: call.store.prioritize(job_id, priority))


class PrioritizeJobs(ManyJobs, kw_only=True):
    """The pending jobs to change, selected by filters or ids, and their new priority."""

    priority: int | str


@act("jobs.prioritize-matching", "/jobs/prioritize")
def prioritize_many(call: Invocation, params: PrioritizeJobs) -> Changes:
    """Change the priority of pending jobs, selected by filters or ids. With `dry_run`, only count them."""
    priority = to_priority(params.priority)
    return change_many(
        call, params, PRIORITIZE, lambda ids: call.store.prioritize_many(dict.fromkeys(ids, priority)), in_order=True
    )


class SnoozeJob(OneJob):
    """A pending job and its new due time."""

    due: str | float
    """The new due time: a duration from now ("2h"), an ISO 8601 time, or "now"."""


@act("jobs.snooze", "/jobs/{id}/snooze")
def snooze(call: Invocation, params: SnoozeJob) -> Change:
    """Reschedule a pending job to a later time, or to now.

    If the job would expire or reach its deadline before the new time, that expiry or deadline is removed.
    """
    rule, run_at = _snooze_rule_and_time(call, params.due)
    return change_one(call, params.id, rule, lambda job_id: call.store.snooze(job_id, run_at))


class SnoozeJobs(ManyJobs, kw_only=True):
    """The pending jobs to change, selected by filters or ids, and their new due time."""

    due: str | float


@act("jobs.snooze-matching", "/jobs/snooze")
def snooze_many(call: Invocation, params: SnoozeJobs) -> Changes:
    """Reschedule pending jobs, selected by filters or ids. With `dry_run`, only count them."""
    rule, run_at = _snooze_rule_and_time(call, params.due)
    return change_many(
        call, params, rule, lambda ids: call.store.snooze_many(dict.fromkeys(ids, run_at)), in_order=True
    )


def _snooze_rule_and_time(call: Invocation, due_time: str | float) -> tuple[StateRule, int | None]:
    run_at = parse_due_time(due_time, call.store.now(), name="due")
    return EXPEDITE if run_at is None else POSTPONE, run_at


@act("jobs.release", "/jobs/{id}/release")
def release(call: Invocation, params: OneJob) -> Change:
    """Take a running job from its worker and requeue it. The interrupted run does not count against the retry limit."""
    return change_one(call, params.id, RELEASE, _release_step(call))


@act("jobs.release-matching", "/jobs/release")
def release_many(call: Invocation, params: ManyJobs) -> Changes:
    """Take the selected running jobs from their workers and requeue them. With `dry_run`, only count them."""
    return change_each(call, params, RELEASE, _release_step(call))


def _release_step(call: Invocation) -> Step:
    return lambda job_id: release_job(call.store, job_id, call.by)


def release_job(store: Store, job_id: bytes, by: str) -> State | None:
    """Take a running job from its worker and make it ready again. The run does not count against the retry limit.

    Returns the state in which the job was found (RUNNING if it was released), or None if the job does not exist. When
    the worker notices that it has lost the job, it signals the run to stop. The store rejects any later writes from
    that run.
    """
    row = store.insights.job(job_id)
    if row is None or row.state is not State.RUNNING or row.session_id is None:
        return None if row is None else row.state
    released = Outcome(Ended.RELEASE, error=storable(f"taken back from its worker by {by}"))
    claims = store.claims(row.session_id, [job_id])
    settles = [settle(claim, released, Policy(), jitter()) for claim in claims]
    if settles and store.turn(row.session_id, settles, JobUpdates(), None).answers == (SettleAnswer.ACCEPTED,):
        return State.RUNNING
    # The run ended before the job could be taken from its worker, so read the job's new state.
    current = store.insights.job(job_id)
    return None if current is None else State.READY if current.state is State.RUNNING else current.state
