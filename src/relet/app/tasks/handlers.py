"""The options `on_failure` and `on_cancel`: check a task's handlers, and build their jobs. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from copy import copy
from inspect import Parameter

from msgspec.structs import replace

from relet.app.tasks.options import CallSpec, Handler, TaskOptions
from relet.app.tasks.task import AnyTask, Task
from relet.codec import without_arguments
from relet.errors import DefinitionError
from relet.formats.envelope import key_of, needs_for
from relet.job.job import NewJob, Options
from relet.job.newer_code import MAX_WAIT_US
from relet.rules.limits.customer import customer_of
from relet.runtime.clock import Ids
from relet.store.port.handlers import EndedJob

_VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def declare_handlers(task: AnyTask, given: TaskOptions) -> None:
    """Add the handlers among the options `given` to the task. Raises DefinitionError."""
    for option in ("on_failure", "on_cancel"):
        if (handler := given.get(option)) is None:
            continue
        if problem := _problem_of(task, handler):
            raise DefinitionError(f"task {task.name!r}: {option}={getattr(handler, 'name', handler)!r} {problem}")
        task._spec = replace(task._spec, **{option: handler.name})


def _problem_of(task: AnyTask, handler: AnyTask | Handler) -> str:
    if not isinstance(handler, Task):
        return "is not a task. Declare the function with @app.task, and pass that task."
    if handler.app is not task.app:
        return "is a task of another app. Declare both tasks on the same app."
    if task.app.tasks.get(handler.name) is not handler:
        return "is a copy from options(). Pass the task itself, and give it those options in @app.task(…)."
    if handler._spec.unique is not None:
        return (
            "has a unique key, so it could be dropped as a duplicate. A handler runs once for each end. Remove the key."
        )
    return _problem_of_parameters(task, task.app.tasks[handler.name])


def _problem_of_parameters(task: AnyTask, handler: AnyTask) -> str:
    """Describe why the handler cannot take its arguments from a job of the task, or return an empty string."""
    offered = task._codec.signature.parameters
    for name, wanted in handler._codec.signature.parameters.items():
        given = offered.get(name)
        if given is None and wanted.default is not Parameter.empty:
            continue
        if given is None or (given.kind is not wanted.kind and {given.kind, wanted.kind}.intersection(_VARIADIC)):
            return (
                f"has the parameter {str(wanted)!r}, which the task lacks. A handler gets the job's arguments by name, so "
                f"choose among: {', '.join(offered) or '(none)'}. It finds the job itself in ctx.parents[0]."
            )
        if not handler._codec.can_take_argument(task._codec, name):
            return f"has the parameter {str(wanted)!r}, but the task has {str(given)!r}. Give both the same type."
        if given.default is not Parameter.empty and wanted.default != given.default:
            return f"needs the default of {str(given)!r} too, because a job stores only the arguments that were passed."
    return ""


class HandlerJobs:
    """Builds the jobs of handlers from a worker's tasks. This class implements the protocol `HandlerBuilder`."""

    def __init__(self, tasks: Mapping[str, AnyTask], ids: Ids) -> None:
        self._tasks = tasks
        self._ids = ids

    def can_build(self, ended: EndedJob) -> bool:
        """Leave the job to a worker that has the handler's code and the encryption key, unless none has come for an hour."""
        return (self._handler_of(ended) is not None and key_of(ended.args) is None) or ended.age_us >= MAX_WAIT_US

    def build(self, ended: EndedJob) -> NewJob:
        stored = ended.options
        options = Options(
            handles=ended.id.hex(),
            flow_tags=stored.visible_tags,
            headers=stored.headers,
            trace=stored.trace,
            enqueued_for=stored.enqueued_for,
        )
        job_id = self._ids.job()
        handler = self._handler_of(ended)
        args = ended.args
        if handler is not None:
            # A user's own types may raise anything. The job then fails in the same way, and becomes a dead letter.
            with suppress(Exception):
                args = without_arguments(args, self._unwanted(ended.task, handler))
                task = copy(handler)
                priority = None if handler._spec.has_priority else ended.priority
                task._call_options = CallSpec(priority=priority, job_options=options)
                return task._new_job_from_json(job_id, args, lambda: task._codec.arguments(args), customer_of(stored))
        name, queue = (handler.name, handler._spec.queue) if handler else (stored.handlers[ended.state], ended.queue)
        options = replace(options, fair=customer_of(stored) or None)
        return NewJob(job_id, name, queue, ended.priority, args, options, needs_for(args, ()))

    def _handler_of(self, ended: EndedJob) -> AnyTask | None:
        """Return the handler that this code declares, since it may have been renamed, or else the one that the job names."""
        task = self._tasks.get(ended.task)
        declared = task._spec.handlers if task else {}
        return self._tasks.get((ended.options.handlers | declared)[ended.state])

    def _unwanted(self, name: str, handler: AnyTask) -> set[str]:
        """Return the task's parameters that the handler does not take. An argument from newer code is kept."""
        task = self._tasks.get(name)
        return set(task._codec.signature.parameters if task else ()) - handler._codec.signature.parameters.keys()
