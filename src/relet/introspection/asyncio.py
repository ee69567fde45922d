"""See what asyncio's tasks are waiting for, which timers they set, and in which context they run.

An async flow needs the first two to resume with its results in the same order. If either is impossible, the flow fails
with an error, because it could otherwise take another path than in its first run.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from types import FrameType
from typing import Any

from relet.errors import ReletError
from relet.introspection.frames import module_of, package_of, stack_from

Schedule = Callable[..., asyncio.Handle]


def _unsupported(reason: str) -> ReletError:
    return ReletError(
        f"Async flows cannot run safely in this process, because {reason}. The flow's saved steps are kept. Use the "
        "event loop of asyncio or uvloop, on a Python version that this release of Relet supports."
    )


def require_task_internals() -> None:
    """Raise ReletError if `is_runnable` cannot work on this version of Python."""
    _awaited_future(asyncio.Task)


def is_runnable(task: asyncio.Future[Any]) -> bool:
    """Return whether a task can continue, instead of being blocked in an `await`. Raises ReletError if it cannot tell."""
    awaited = _awaited_future(task)
    return awaited is None or awaited.done()


def _awaited_future(task: Any) -> asyncio.Future[Any] | None:
    try:
        return task._fut_waiter
    except AttributeError:
        raise _unsupported("its asyncio tasks lack the attribute _fut_waiter") from None


def wrap_timer_methods(loop: asyncio.AbstractEventLoop, wrap: Callable[[Schedule], Schedule]) -> None:
    """Replace the loop's `call_at` and `call_later` with wrappers. Raises ReletError if the loop does not allow that."""
    try:
        for name in ("call_at", "call_later"):
            setattr(loop, name, wrap(getattr(loop, name)))
    except AttributeError:
        raise _unsupported(f"the timers of its event loop, {type(loop).__name__}, cannot be observed") from None


def wrap_loop_method(loop: asyncio.AbstractEventLoop, name: str, wrapper: Callable[..., object]) -> None:
    """Make a method of this loop call `wrapper` with the original and the arguments, if the loop allows that."""
    if getattr(method := getattr(loop, name), "func", None) is not wrapper:
        with suppress(AttributeError):
            setattr(loop, name, partial(wrapper, method))


def task_creator() -> tuple[FrameType | None, set[str]]:
    """In a wrapper of `create_task`, return the nearest caller outside asyncio, and the names of the functions between."""
    through: set[str] = set()
    for frame in stack_from(sys._getframe(2)):
        if package_of(frame) != "asyncio":
            return frame, through
        through.add(frame.f_code.co_qualname)
    return None, through


def has_gather_ended(future: object) -> bool:
    """Return whether this unfinished future was passed to a `gather` that has already raised or been cancelled."""
    callbacks: list[tuple[Any, Context]] = list(getattr(future, "_callbacks", None) or ())
    for callback, _ in callbacks:
        if getattr(callback, "__qualname__", "") == "gather.<locals>._done_callback":
            outer = inspect.getclosurevars(callback).nonlocals.get("outer")
            if outer is not None and outer.done():
                return True
    return False


def is_called_by_a_wait() -> bool:
    """In a wrapper of `wrap_timer_methods`, return whether the timer is that of `asyncio.wait` or `as_completed`.

    Relet detects other timeouts in a flow by the cancellation that they cause. These two functions cancel nothing when
    they time out, so this looks at the wrapper's caller instead.
    """
    caller = sys._getframe(1).f_back
    if caller is None or module_of(caller) != asyncio.tasks.__name__:
        return False
    return caller.f_code.co_name not in ("sleep", "wait_for")


def is_first_frame(frame: FrameType, task: asyncio.Task[Any]) -> bool:
    """Return whether this is the frame of the coroutine with which the task was created."""
    return frame is getattr(task.get_coro(), "cr_frame", None)


def waits_independently(task: asyncio.Future[Any]) -> bool:
    """Return True if this asyncio task is awaiting `asyncio.sleep` or `asyncio.to_thread`.

    Such a task is certainly not waiting for other asyncio tasks of the flow.
    """
    awaited: object = task.get_coro() if isinstance(task, asyncio.Task) else None
    while awaited is not None:
        if getattr(awaited, "cr_code", None) in (asyncio.sleep.__code__, asyncio.to_thread.__code__):
            return True
        awaited = getattr(awaited, "cr_await", None)
    return False


def source_location(task: asyncio.Future[Any]) -> str:
    """Return " (file:line)" for the place where a task is waiting, or an empty string."""
    frames = task.get_stack(limit=1) if isinstance(task, asyncio.Task) else []
    return "".join(f" ({frame.f_code.co_filename}:{frame.f_lineno})" for frame in frames)


def context_of(task: asyncio.Task[Any]) -> Context:
    """Return the context variables of a task, or an empty context if they cannot be found."""
    if sys.version_info >= (3, 12):
        return task.get_context()
    # On Python 3.11, only the pure-Python task, which `nest_asyncio` selects, exposes its context as an attribute.
    held = (getattr(task, "_context", None), *gc.get_referents(task))
    return next((one for one in held if isinstance(one, Context)), Context())
