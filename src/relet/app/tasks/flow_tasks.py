"""Validate a task that is declared as a durable flow, and create the task that undoes the flow.

That second task runs when the flow is abandoned. It reverses the flow's finished steps, for example by refunding a
charge.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from relet.app.tasks.flow import AsyncFlow, FlowContext
from relet.app.tasks.options import TaskSpec
from relet.app.tasks.task import AnyTask
from relet.codec import Codec
from relet.errors import DefinitionError
from relet.formats.names import task_name
from relet.job.steps import UNDO_SUFFIX


def declare_flow(task: AnyTask, context: type | None) -> list[AnyTask]:
    """Mark the task as a durable flow if its first parameter's type (`context`) is `Flow` or `AsyncFlow`.

    Returns the extra tasks to register. For a flow, that is one task, which undoes the flow's steps. For an
    ordinary task, the list is empty. Raises DefinitionError.
    """
    if context is None or not issubclass(context, FlowContext):
        if task._spec.version != 1:
            raise DefinitionError(
                f"task {task.name!r}: the option version applies only to flows, whose first parameter is a Flow or an "
                "AsyncFlow. Remove it."
            )
        return []
    if issubclass(context, AsyncFlow) is not task.is_async:
        async_or_plain, expected_type = ("`async def`", "AsyncFlow") if task.is_async else ("a plain function", "Flow")
        raise DefinitionError(
            f"The flow {task.name!r} is {async_or_plain}, so its first parameter cannot have the type "
            f"{context.__name__}. To fix this, annotate its first parameter as {expected_type}."
        )
    if task._spec.executor == "remote":
        raise DefinitionError(
            f"task {task.name!r}: a flow cannot use executor='remote', because it must run in Python. "
            "It can call remote tasks with flow.run(…)."
        )
    task._spec = replace(task._spec, flow="flow")
    name = task_name(task.name + UNDO_SUFFIX)
    fn = _undo_function(task)
    spec = TaskSpec(queue=task._spec.queue, executor=task._spec.executor, flow="undo")
    return [type(task)(task.app, fn, name, spec, Codec.for_function(fn, task=name, max_bytes=task._codec.max_bytes))]


def _undo_function(flow: AnyTask) -> Callable[[], Any]:
    """Return a placeholder function for the task that undoes the finished steps of a flow.

    The function is empty, because the worker runs the undo actions itself. It exists only because every task needs one.

    It is async if the flow is, so that the same middleware (`around_run` hooks) applies. It has the flow's module and
    name, so that a child process can find the task.
    """

    # The undo task's functions are empty, because the worker itself undoes the flow's steps.
    def undo() -> None:
        """Run the undo actions of an abandoned flow's steps."""

    async def undo_async() -> None:
        """Run the undo actions of an abandoned flow's steps."""

    fn = undo_async if flow.is_async else undo
    fn.__module__, fn.__qualname__ = flow.fn.__module__, getattr(flow.fn, "__qualname__", fn.__qualname__)
    return fn
