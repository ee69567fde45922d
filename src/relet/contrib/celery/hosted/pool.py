"""The code that surrounds Celery's tracer inside the pool: in a child process, a thread or a greenlet."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from relet.contrib.celery.bridge import OUTAGE_WAIT_US, Bridge
from relet.contrib.celery.messages import Message, Route
from relet.contrib.celery.run import CURRENT_RUN, TaskCall
from relet.contrib.celery.tasks import shown_result
from relet.introspection.celery import states, worker_app
from relet.introspection.logging import add_to_log_records
from relet.job.job import Claim
from relet.logs.job_context import job_fields
from relet.runtime.clock import FAR_FUTURE


@dataclass
class PoolJob:
    """What the pool is told about the job of a task."""

    claim: Claim
    """The claim, without the job's arguments."""
    task_id: str
    route: Route
    may_have_sent: bool
    must_stop: bool = False
    """Set when the job is cancelled or lost. A child process has only a copy, and is killed instead."""
    is_skipped: bool = False
    """Set if the pool has accepted the task, but must not begin it."""


class Report(NamedTuple):
    """What the pool reports about a task."""

    value: Any
    """The return value of Celery's tracer."""
    held: list[Message]
    """The retries that the task has sent."""
    result: str | None
    """The task's result, encoded for display."""


class PoolCall(TaskCall):
    """One call of a task in the pool."""

    def __init__(self, bridge: Bridge, job: PoolJob) -> None:
        super().__init__(bridge, job.claim, job.task_id, may_have_sent=job.may_have_sent)
        self._job = job
        self.result: str | None = None

    @property
    def route(self) -> Route:
        return self._job.route

    @property
    def must_stop(self) -> bool:
        return self._job.must_stop


def trace_job(job: PoolJob, trace: Callable[..., Any], *args: Any, **kwargs: Any) -> Report | None:
    """Call Celery's tracer as a part of this job."""
    if job.is_skipped:
        return None
    bridge = worker_app().relet_adapter.bridge
    add_job_to_log_records()  # A child that was spawned has not inherited this.
    call = PoolCall(bridge, job)
    run_token = CURRENT_RUN.set(call)
    wait_token = OUTAGE_WAIT_US.set(_outage_wait_us(bridge, job))
    try:
        return Report(trace(*args, **kwargs), call.held, call.result)
    finally:
        OUTAGE_WAIT_US.reset(wait_token)
        CURRENT_RUN.reset(run_token)


def add_job_to_log_records() -> None:
    """Name the job on the log records of tasks, and on those that Celery writes about them."""
    add_to_log_records(_fields_of_current_call)


def _fields_of_current_call() -> dict[str, str]:
    call = CURRENT_RUN.get(None)
    return {} if call is None else job_fields(call.claim)


def _outage_wait_us(bridge: Bridge, job: PoolJob) -> int:
    """Return for how long the task may wait for the store, which is as long as it may run without the store."""
    if not bridge.celery.tasks[job.claim.task].acks_late:
        return FAR_FUTURE
    return bridge.app.settings.max_silence_us


def note_result(task_id: str, retval: object, state: str | None = None, **_details: object) -> None:
    """Receive the signal `task_postrun`, because the tracer returns only a shortened `repr` of the result."""
    call = CURRENT_RUN.get(None)
    if isinstance(call, PoolCall) and call.claim_of(task_id) and state == states.SUCCESS:
        call.result = shown_result(retval)
