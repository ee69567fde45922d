"""Routines (periodic tasks) that are written as a class, with their options as class attributes.

class CleanUp(Routine):
    every = "5m"
    timeout = "30s"

    def run(self, ctx: Context) -> int: ...

clean_up = app.routine(CleanUp)          # or put @app.routine above the class, whose name then refers to the task
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, ClassVar, Concatenate, Literal, ParamSpec, Protocol, TypeGuard, TypeVar, cast, overload
from weakref import WeakKeyDictionary

from relet.app.tasks.atomic_options import is_atomic_attribute, is_isolation_attribute
from relet.app.tasks.limit import Limit
from relet.app.tasks.options import Executor
from relet.app.tasks.routine_options import RoutineOptions
from relet.app.tasks.task import AsyncTask, Task
from relet.codec import HintError, hints_of
from relet.context import Context
from relet.errors import DefinitionError
from relet.formats.duration import Duration
from relet.formats.suggest import nearest
from relet.job.priority import Priority
from relet.job.requirements import Scalar
from relet.job.retry import Retry
from relet.rules.limits.breaker import Breaker
from relet.rules.schedules.recurrence import Catchup
from relet.rules.schedules.schedule import Overlap
from relet.store.external_tx.application import ApplicationDatabase

P = ParamSpec("P")
R = TypeVar("R")


class Routine:
    """The base class for writing a periodic task as a class instead of a function.

    Subclass `Routine`, and put the work in a method named `run`, which may be `async def`. Set the schedule and other
    options as class attributes, such as `every = "1h"`. The options are the same as for `@app.routine`, the decorator
    for periodic functions.

    Each time the periodic task runs, Relet creates a new instance of your `Routine` subclass, without arguments, and
    calls its `run` method. For work that should never stop, set `continuous = True`. A single job then calls `run` over
    and over on the same instance.

    The periodic task is named after the class, so `CleanUp` becomes `clean-up`. Set the attribute `name` to choose
    another name.
    """

    name: ClassVar[str]
    every: ClassVar[Duration]
    cron: ClassVar[str]
    tz: ClassVar[str]
    catchup: ClassVar[Catchup]
    overlap: ClassVar[Overlap]
    jitter: ClassVar[Duration]
    continuous: ClassVar[bool]
    idle: ClassVar[Duration]
    replicas: ClassVar[int]
    standby: ClassVar[int]
    depends_on: ClassVar[Sequence[str]]
    blocks: ClassVar[Sequence[str]]
    max_consecutive_failures: ClassVar[int | None]
    enabled: ClassVar[bool]
    queue: ClassVar[str]
    priority: ClassVar[Priority]
    retry: ClassVar[Retry | int]
    timeout: ClassVar[Duration]
    deadline: ClassVar[Duration]
    limits: ClassVar[Sequence[Limit]]
    requires: ClassVar[Mapping[str, Scalar]]
    executor: ClassVar[Executor]
    memory: ClassVar[int | str]
    cpu: ClassVar[Duration]
    max_crashes: ClassVar[int]
    breaker: ClassVar[Breaker]
    atomic: ClassVar[bool | ApplicationDatabase]
    isolation: ClassVar[Literal["serializable"]]

    def run(self, ctx: Context) -> Any:  # noqa: ARG002  subclasses use it
        """Do the periodic task's work. The return value is the job's result, and an exception is a failed attempt."""
        raise DefinitionError(f"{type(self).__name__} must override run().")


class RoutineDecorator(Protocol):
    """The decorator that `app.routine(every=…)` returns. It accepts a function or a `Routine` class."""

    @overload
    def __call__(self, cls: type[Routine], /) -> Task[[], Any]: ...
    @overload
    def __call__(self, fn: Callable[Concatenate[Context, P], Coroutine[Any, Any, R]], /) -> AsyncTask[P, R]: ...
    @overload
    def __call__(self, fn: Callable[Concatenate[Context, P], R], /) -> Task[P, R]: ...
    @overload
    def __call__(self, fn: Callable[P, Coroutine[Any, Any, R]], /) -> AsyncTask[P, R]: ...
    @overload
    def __call__(self, fn: Callable[P, R], /) -> Task[P, R]: ...


def is_routine_class(given: object) -> TypeGuard[type[Routine]]:
    """Return whether `given` is a subclass of `Routine`."""
    return isinstance(given, type) and issubclass(given, Routine)


def routine_name_of(cls: type[Routine]) -> str:
    """Return the periodic task's name: the class's `name` attribute, or else the class name in lower case
    with hyphens.
    """
    explicit_name = getattr(cls, "name", None)
    return (
        explicit_name
        if explicit_name is not None
        else re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "-", cls.__name__.strip("_")).lower()
    )


def routine_options_of(cls: type[Routine], databases: Sequence[ApplicationDatabase]) -> RoutineOptions:
    """Return the options that the class sets as attributes.

    Raises DefinitionError for an attribute that looks like a misspelled option.
    """
    # Classes that are older than these options may use their names for their own purposes.
    newer = ("max_attempts", "atomic", "isolation", "version")
    known = [name for name in RoutineOptions.__annotations__ if name not in newer]
    for base in cls.__mro__[: cls.__mro__.index(Routine)]:
        for attribute in vars(base):
            meant = nearest(attribute, known)
            if meant and attribute not in known and not attribute.startswith("_") and attribute not in vars(Routine):
                raise DefinitionError(
                    f"routine {routine_name_of(cls)!r}: {attribute!r} is not an option; did you mean {meant!r}? "
                    "If it is your own attribute, rename it or start its name with an underscore."
                )
    if is_atomic_attribute(routine_name_of(cls), getattr(cls, "atomic", None), databases):
        known.append("atomic")
        if is_isolation_attribute(getattr(cls, "isolation", None)):
            known.append("isolation")
    return cast("RoutineOptions", {name: getattr(cls, name) for name in known if hasattr(cls, name)})


def routine_function_of(cls: type[Routine]) -> Callable[..., Any]:
    """Return a task function that instantiates the class and calls its `run` method.

    Raises DefinitionError if the constructor or `run` has the wrong parameters.
    """
    hint = _check_run_method(cls)
    instances: WeakKeyDictionary[Context, Routine] = WeakKeyDictionary()

    def instance_of(ctx: Context) -> Routine:
        instance = instances.get(ctx)
        if instance is None:
            instance = instances[ctx] = cls()
        return instance

    def run(ctx: Context) -> Any:
        return instance_of(ctx).run(ctx)

    async def run_on_loop(ctx: Context) -> Any:
        return await instance_of(ctx).run(ctx)

    fn = run_on_loop if inspect.iscoroutinefunction(cls.run) else run
    fn.__module__ = cls.__module__
    fn.__qualname__ = cls.__qualname__
    fn.__name__ = cls.__name__
    fn.__doc__ = cls.__doc__
    fn.__annotations__ = {"ctx": Context} if hint is inspect.Signature.empty else {"ctx": Context, "return": hint}
    return fn


def _check_run_method(cls: type[Routine]) -> Any:
    """Check the signatures of the class and of its `run` method, and return the return hint of `run`."""
    name = routine_name_of(cls)
    if cls.run is Routine.run:
        raise DefinitionError(f"routine {name!r}: {cls.__name__} must override run(self, ctx).")
    try:
        signature, result = hints_of(cls.run)
    except HintError as error:
        raise DefinitionError(f"Routine {name!r} cannot be declared: {error}.") from None
    required = [
        parameter for parameter in signature.parameters.values() if parameter.default is inspect.Parameter.empty
    ]
    if len(required) != 2 or inspect.signature(cls).parameters:
        raise DefinitionError(
            f"routine {name!r}: the constructor of {cls.__name__} must take no arguments, "
            "and its run() method must take only self and ctx."
        )
    return result
