"""What a log record knows about its job: the job's id and task, and the application's context at a failure."""

from __future__ import annotations

from contextvars import Context, ContextVar, copy_context
from uuid import UUID

from relet.job.job import Claim

JOB_ID_FIELD = "relet_job_id"
TASK_FIELD = "relet_task"
"""The names have a prefix, because formatters let a record's field replace the application's own `job_id` or `task`."""

_BEFORE_CLEANUP: ContextVar[Context] = ContextVar("relet_context_before_cleanup")


def job_fields(claim: Claim | None) -> dict[str, str]:
    """Return the fields that name this job on a log record."""
    return {} if claim is None else {JOB_ID_FIELD: str(UUID(bytes=claim.job_id)), TASK_FIELD: claim.task}


def keep_failure_context() -> None:
    """Remember the context variables of a failed run, such as a request id, before its hooks reset them."""
    _BEFORE_CLEANUP.set(failure_context())


def failure_context() -> Context:
    """Return the context in which to log the current run's failure.

    Relet's own variables are left out, so that a log handler cannot act as a part of the finished run.
    """
    context = Context()
    for variable, value in (_BEFORE_CLEANUP.get(None) or copy_context()).items():
        if not variable.name.startswith("relet_"):
            context.run(variable.set, value)
    return context
