"""Declaring a Django task as a task of the project's App."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Mapping
from typing import Any, TypeVar, Unpack

from relet.app.options import TaskOptions, check_names
from relet.contrib.django.project import app
from relet.contrib.django.running import function_of
from relet.errors import DefinitionError
from relet.job.priority import NORMAL

F = TypeVar("F", bound=Callable[..., Any])

_POLICY = "relet_policy"


def policy(**options: Unpack[TaskOptions]) -> Callable[[F], F]:
    """Options of `app.task` for a Django task; other backends ignore them.

        @task(queue_name="billing")
        @policy(retry=5, timeout="2m", unique="order:{order_id}")
        def charge(order_id): ...

    Raises DefinitionError, and TypeError for an option that does not exist.
    """
    check_options("policy()", options)

    def mark(function: F) -> F:
        if hasattr(function, "enqueue"):
            raise DefinitionError("@policy(…) takes a function. Write it below @task, not above it.")
        setattr(function, _POLICY, options)
        return function

    return mark


def check_options(where: str, options: Mapping[str, Any]) -> None:
    """Raise for an option that does not exist, or that Django has itself."""
    check_names(where, TaskOptions, options)
    if options.keys() & {"queue", "priority"}:
        raise DefinitionError(f"{where} takes neither queue nor priority. Write @task(queue_name=…, priority=…).")


def adopt(task: Any, sender: type, defaults: Mapping[str, Any]) -> None:
    """Declare it under its module path, unless its function is known already. Raises DefinitionError."""
    name: str = task.module_path
    known = app.adopted.get(name)
    if known is not None and known.func is task.func:
        return
    function: Any = function_of(task, sender)
    function.__signature__ = _signature(task)
    function.__name__, function.__qualname__, function.__doc__ = task.name, task.func.__qualname__, task.func.__doc__
    function.__module__ = "relet.contrib.django.jobs"  # where a child process finds the App
    # One attempt: Django has no retries, and tasks of other people's apps are written for that.
    options: dict[str, Any] = {"retry": 1, **defaults, **getattr(task.func, _POLICY, {})}
    app.task(name=name, queue=task.queue_name, priority=int(task.priority) + NORMAL, **options)(function)
    app.adopted[name] = task


def _signature(task: Any) -> inspect.Signature:
    """Without `context`, and without hints: Django's arguments are JSON values, and its hints need not resolve."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        signature = inspect.signature(task.func, annotation_format=Format.STRING)
    else:
        signature = inspect.signature(task.func)
    parameters = [one.replace(annotation=one.empty) for one in signature.parameters.values()]
    return inspect.Signature(parameters[1:] if task.takes_context else parameters)
