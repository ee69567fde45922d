"""Operations that change a job's priority or due time, or take a running job from its worker."""

from __future__ import annotations

from typing import Any

from relet.job.job import to_priority
from relet.operations.bulk import Changes
from relet.operations.direct_changes import change_matching, change_one, run_for_many, run_for_one
from relet.operations.operation import Invocation, act
from relet.operations.selection import ManyJobs, OneJob, require_job
from relet.records.formatting import parse_due_time
from relet.records.jobs import JobChange


class PrioritizeJob(OneJob):
    """A pending job and its new priority."""

    priority: int | str
    """The priority: low, normal, high, critical, or a number. Jobs with a higher priority start first."""


@act("jobs.prioritize", "/jobs/{id}/prioritize")
def prioritize(call: Invocation, params: PrioritizeJob) -> JobChange:
    """Change the priority of a job that has not started."""
    return _change_job(call, params, "prioritize", priority=to_priority(params.priority))


class PrioritizeJobs(ManyJobs, kw_only=True):
    """The pending jobs to change, selected by filters or ids, and their new priority."""

    priority: int | str


@act("jobs.prioritize-matching", "/jobs/prioritize")
def prioritize_many(call: Invocation, params: PrioritizeJobs) -> Changes:
    """Change the priority of pending jobs, selected by filters or ids. With `dry_run`, only tell what that would do."""
    return change_matching(
        call, run_for_many(call, "prioritize", params, priority=to_priority(params.priority)), params
    )


class SnoozeJob(OneJob):
    """A pending job and its new due time."""

    due: str | float
    """The new due time: a duration from now ("2h"), an ISO 8601 time, or "now"."""


@act("jobs.snooze", "/jobs/{id}/snooze")
def snooze(call: Invocation, params: SnoozeJob) -> JobChange:
    """Reschedule a pending job to a later time, or to now.

    If the job would expire or reach its deadline before the new time, that expiry or deadline is removed.
    """
    return _change_job(call, params, "snooze", run_at=parse_due_time(params.due, call.store.now(), name="due"))


class SnoozeJobs(ManyJobs, kw_only=True):
    """The pending jobs to change, selected by filters or ids, and their new due time."""

    due: str | float


@act("jobs.snooze-matching", "/jobs/snooze")
def snooze_many(call: Invocation, params: SnoozeJobs) -> Changes:
    """Reschedule pending jobs, selected by filters or ids. With `dry_run`, only tell what that would do."""
    run_at = parse_due_time(params.due, call.store.now(), name="due")
    return change_matching(call, run_for_many(call, "snooze", params, run_at=run_at), params)


@act("jobs.release", "/jobs/{id}/release")
def release(call: Invocation, params: OneJob) -> JobChange:
    """Take a running job from its worker and requeue it. The interrupted run does not count against the retry limit."""
    return _change_job(call, params, "release")


@act("jobs.release-matching", "/jobs/release")
def release_many(call: Invocation, params: ManyJobs) -> Changes:
    """Take the selected running jobs from their workers and requeue them. With `dry_run`, only tell what that would do."""
    return change_matching(call, run_for_many(call, "release", params), params)


def _change_job(call: Invocation, params: OneJob, verb: str, **options: Any) -> JobChange:
    row = require_job(call.store, params.id)
    return change_one(call, run_for_one(call, verb, row, **options), row)
