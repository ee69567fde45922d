"""Build Django `TaskResult` objects from Relet jobs."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple

from django.conf import settings
from django.utils import timezone

from relet.contrib.django.framework import base, normalize_json
from relet.contrib.django.project import app
from relet.job.job import NORMAL
from relet.job.newer_code import is_left_to_newer_code
from relet.job.outcome import Ended
from relet.job.state import State
from relet.records import AttemptInfo, JobInfo

POSITIONAL_COUNT_TAG = "django.positional"
"""The job tag that records how many arguments the caller passed by position.

Relet stores all arguments by name, and needs this number to rebuild the original `args` and `kwargs`. Without the tag,
as many arguments as possible go into `args`.
"""
BACKEND_TAG = "django.backend"
"""The job tag that holds the alias (in `settings.TASKS`) of the backend through which the job was enqueued.

The tag is omitted if that is the task's own backend.
"""
RUN_AFTER_TAG = "django.run_after"
"""The job tag that holds `run_after` in ISO 8601. The job's start time would not do, because each retry changes it."""

Status = base.TaskResultStatus

_STATUS = {
    State.RUNNING: Status.RUNNING,
    State.SUCCEEDED: Status.SUCCESSFUL,
    State.DEAD: Status.FAILED,
    State.CANCELLED: Status.FAILED,
}
_FAILED = "relet.errors.JobFailed"
_ERROR_CLASSES: Mapping[str, str] = {
    Ended.FAILURE: _FAILED,
    Ended.CRASH: _FAILED,
    Ended.CHILD_DIED: _FAILED,
    Ended.TIMEOUT: "builtins.TimeoutError",
    Ended.DEADLINE: "builtins.TimeoutError",
    Ended.REJECT: "relet.Reject",
    Ended.RETRY_LATER: "relet.RetryLater",
}
"""The exception class to report to Django for each way in which a run can fail without raising, such as a crash."""
_EXCEPTION_NAME = re.compile(r"([\w.<>]+)(?::|$)")


class Arguments(NamedTuple):
    args: Sequence[Any]
    kwargs: Mapping[str, Any]


def as_json(value: Any) -> Any:
    """Return the value after a JSON round trip with Django's rules. Raises TypeError if it cannot be encoded."""
    return json.loads(json.dumps(normalize_json(value)))


def to_django_time(moment: datetime | None) -> datetime | None:
    """Convert a datetime to the form that `timezone.now()` returns: aware with USE_TZ, otherwise naive local time."""
    return moment if moment is None or settings.USE_TZ else timezone.make_naive(moment, timezone.get_default_timezone())


def set_fields(record: Any, **fields: Any) -> Any:
    """Set fields on a frozen dataclass and return it, as Django's own backends do."""
    for name, value in fields.items():
        object.__setattr__(record, name, value)
    return record


def positional_names(name: str) -> list[str]:
    """Return the names of the task's parameters that can be passed by position."""
    parameters = app.tasks[name]._codec.signature.parameters.values()
    return [parameter.name for parameter in parameters if parameter.kind <= parameter.POSITIONAL_OR_KEYWORD]


def original_arguments(name: str, decoded: Arguments, tags: Mapping[str, str]) -> Arguments:
    """Split a job's arguments into the `args` and `kwargs` that the caller originally passed.

    Relet stores all arguments by name. When it decodes them, it makes as many as possible positional, even those that
    the caller passed by keyword.
    """
    if POSITIONAL_COUNT_TAG not in tags:
        return decoded
    count = int(tags[POSITIONAL_COUNT_TAG])
    named = dict(zip(positional_names(name)[count:], decoded.args[count:], strict=False))
    return Arguments(decoded.args[:count], {**named, **decoded.kwargs})


def task_for_job(name: str, queue: str, priority: int, tags: Mapping[str, str]) -> Any:
    """Return a copy of the Django task that has the given job's queue, priority, backend and `run_after`.

    The copy skips Django's validation, because an operator may have set a priority that Django would reject.
    """
    task = app.adopted[name]
    job_options = {
        "queue_name": queue,
        "priority": priority - NORMAL,
        "backend": tags.get(BACKEND_TAG, task.backend),
        "run_after": to_django_time(datetime.fromisoformat(tags[RUN_AFTER_TAG])) if RUN_AFTER_TAG in tags else None,
    }
    if all(getattr(task, field) == value for field, value in job_options.items()):
        return task
    fields = {field: getattr(task, field) for field in task.__dataclass_fields__}
    return set_fields(object.__new__(task.__class__), **fields | job_options)


def ready_result(
    task: Any, job_id: object, enqueued_at: datetime, arguments: Arguments, attempts: Sequence[AttemptInfo] = ()
) -> Any:
    """Return the `TaskResult` of a job that is waiting to run, including its earlier `attempts`."""
    # Leaving a job to a worker with newer code uses no attempt, so it must not raise Django's `context.attempt`.
    attempts = [attempt for attempt in attempts if not is_left_to_newer_code(attempt.outcome, attempt.error)]
    result_class: Any = base.TaskResult
    return result_class(
        task=task,
        id=str(job_id),
        status=Status.READY,
        enqueued_at=to_django_time(enqueued_at),
        started_at=to_django_time(attempts[0].started_at) if attempts else None,
        last_attempted_at=to_django_time(attempts[-1].started_at) if attempts else None,
        finished_at=None,
        args=arguments.args,
        kwargs=arguments.kwargs,
        backend=task.backend,
        errors=[_error_of(attempt) for attempt in attempts if attempt.outcome in _ERROR_CLASSES],
        worker_ids=[attempt.worker or "" for attempt in attempts],
    )


def mark_running(result: Any, worker: str, at: datetime | None) -> Any:
    """Mark the `TaskResult` as running on this worker, and return it."""
    result.worker_ids.append(worker)
    return set_fields(
        result,
        status=Status.RUNNING,
        started_at=result.started_at or to_django_time(at),
        last_attempted_at=to_django_time(at),
    )


def stored_result(job: JobInfo, attempts: Sequence[AttemptInfo]) -> Any:
    """Return the `TaskResult` for a job's current state in the store."""
    running = job.state is State.RUNNING
    # `attempts` comes from a separate query, and may be newer than `job`.
    # Keep only the attempts that had finished when `job` was read.
    ended = [attempt for attempt in attempts if attempt.claim <= job.claims - running]
    result = ready_result(
        task_for_job(job.task, job.queue, job.priority, job.tags), job.id, job.created_at, _arguments(job), ended
    )
    if running:
        return mark_running(result, job.worker or "", job.started_at)
    if job.state is State.CANCELLED or (job.state is State.DEAD and not result.errors):
        path = _FAILED if job.state is State.DEAD else "relet.errors.JobCancelled"
        result.errors.append(base.TaskError(exception_class_path=path, traceback=job.error or ""))
    status = _STATUS.get(job.state, Status.READY)
    return set_fields(result, status=status, finished_at=to_django_time(job.ended_at), _return_value=job.result)


def _arguments(job: JobInfo) -> Arguments:
    try:
        return original_arguments(
            job.task, Arguments(*app.tasks[job.task]._codec.decode_args(json.dumps(job.args))), job.tags
        )
    except ValueError:  # The function's parameters have changed since the job was enqueued.
        return Arguments((), job.args)


def _error_of(attempt: AttemptInfo) -> base.TaskError:
    path = _ERROR_CLASSES[attempt.outcome]
    if attempt.outcome == Ended.FAILURE and (raised := _EXCEPTION_NAME.match(attempt.error)):
        path = raised[1] if "." in raised[1] else f"builtins.{raised[1]}"
    return base.TaskError(exception_class_path=path, traceback=attempt.stack or attempt.error)
