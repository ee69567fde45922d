"""Check that a job with `at_most_once` begins again only if its own run, or a person, has asked for that.

Each start opens a run. Only a stored outcome that the task chose closes it: a return, an exception or a snooze. While a
run is open, neither the job nor a copy of it may start with the same arguments, unless a request has named it.
"""

from collections.abc import Iterable
from typing import Any
from uuid import UUID

from relet.job.outcome import Outcome
from tests.combinations.calls import ONCE
from tests.combinations.model import KnownJob, Model, Violation


def note_start(model: Model, job: KnownJob) -> None:
    if job.info.task not in ONCE:
        return
    if job.open_run_args == job.info.args:
        if not job.may_repeat:
            raise Violation(f"{job.name} has begun again by accident, although it has at_most_once")
        model.effects["repeat on request"] += 1
    job.open_run_args = job.info.args
    job.may_repeat = False


def note_stored_outcome(job: KnownJob, outcome: Outcome) -> None:
    if outcome.started and outcome.ended in ("success", "failure", "reject", "snooze"):
        job.open_run_args = None


def note_copy(original: KnownJob, copy: KnownJob) -> None:
    """Pass an open run on to a copy that no request has named."""
    if copy.info.args == original.open_run_args and not original.may_repeat and not copy.has_started:
        copy.open_run_args = original.open_run_args


def allow_named(model: Model, named: KnownJob) -> None:
    """Note a retry by id. That of a flow or an undo job also retries child jobs."""
    is_flow = named.info.task not in ONCE
    _allow(job for job in model.known_jobs() if job is named or (is_flow and job.is_nested))


def allow_matching(model: Model, query: dict[str, Any]) -> None:
    """Note a retry by filter."""
    if query.get("reason") == "interrupted" or (query.get("task") in ONCE and "error" not in query):
        _allow(model.known_jobs())


def _allow(jobs: Iterable[KnownJob]) -> None:
    for job in jobs:
        job.may_repeat |= job.is_dead


def flows_with_open_runs(model: Model, flow_by_child: dict[UUID, UUID]) -> list[KnownJob]:
    """Return the dead flows that no filter may retry. Their new child jobs would hide the repeat from `note_start`."""
    cut = [job for job in model.known_jobs() if job.open_run_args and job.info.state.ended and not job.may_repeat]
    flows = [model.jobs[flow_by_child[job.info.id]] for job in cut if job.info.id in flow_by_child]
    return [flow for flow in flows if flow.is_dead]
