"""Observe the event loop timers that the code of an async flow sets, for example with `asyncio.timeout`.

Such a timer is not recorded. It is lost when the flow leaves its worker, and fires at another point in a replay.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from inspect import currentframe
from types import FrameType
from typing import Any

INSTEAD_OF_TIMERS = (
    "Pass timeout= to flow.wait_for, give the step's task a timeout, or race the call against flow.sleep."
)

Schedule = Callable[..., asyncio.Handle]


class LoopTimers:
    """The timers that the code of one async flow has set."""

    def __init__(self, on_fire: Callable[[bool], bool]) -> None:
        self.on_fire = on_fire
        """Called with whether the timer ends a wait for tasks. It returns False if the timer must have no effect."""
        self.handles: dict[_Callback, asyncio.Handle] = {}

    @property
    def any_pending(self) -> bool:
        return not all(handle.cancelled() for handle in self.handles.values())


class _Callback:
    """The callback of a flow's timer, which first reports that the timer has fired."""

    def __init__(self, timers: LoopTimers, callback: Callable[..., object], *, ends_wait: bool) -> None:
        self._timers = timers
        self._ends_wait = ends_wait
        self._callback = callback

    def __call__(self, *args: Any) -> None:
        self._timers.handles.pop(self, None)
        if self._timers.on_fire(self._ends_wait):
            self._callback(*args)


def _is_called_by_a_wait(frame: FrameType | None) -> bool:
    """Return whether `asyncio.wait` or `as_completed` has called this frame. Their timeouts cancel nothing."""
    caller = frame and frame.f_back
    if caller is None or caller.f_globals.get("__name__") != asyncio.tasks.__name__:
        return False
    return caller.f_code.co_name not in ("sleep", "wait_for")


def observe_timers(loop: asyncio.AbstractEventLoop, current: Callable[[], LoopTimers | None]) -> None:
    """Register each new timer of this loop with `current()`. Timers for which that returns None are left alone."""

    def observed(schedule: Schedule) -> Schedule:
        def call(when: float, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Any:
            # A loop implements one of its two methods by calling the other.
            if isinstance(callback, _Callback) or (timers := current()) is None:
                return schedule(when, callback, *args, context=context)
            reporting = _Callback(timers, callback, ends_wait=_is_called_by_a_wait(currentframe()))
            timers.handles[reporting] = handle = schedule(when, reporting, *args, context=context)
            return handle

        return call

    with suppress(AttributeError):  # A loop that is written in C may not accept attributes.
        for name in ("call_at", "call_later"):
            setattr(loop, name, observed(getattr(loop, name)))
