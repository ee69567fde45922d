"""Track the event loop timers that an async flow sets, for example with `asyncio.timeout`.

Such timers are not durable. They are lost when the flow is suspended, and fire at a different point when it resumes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context
from typing import Any

from relet.introspection.asyncio import Schedule, is_called_by_a_wait, wrap_timer_methods

INSTEAD_OF_TIMERS = (
    "Pass timeout= to flow.wait_for, give the step's task a timeout, or race the call against flow.sleep."
)


class LoopTimers:
    """The timers that the code of one async flow has set."""

    def __init__(self, on_fire: Callable[[bool], bool]) -> None:
        self.on_fire = on_fire
        """A callback that runs just before each of the flow's asyncio timers fires. It returns False to suppress the
        timer.

        Its argument is True if the timer is the timeout of `asyncio.wait` or `asyncio.as_completed`.
        """
        self.handles: dict[_Callback, asyncio.Handle] = {}

    @property
    def any_pending(self) -> bool:
        return not all(handle.cancelled() for handle in self.handles.values())


class _Callback:
    """Wraps the callback of an asyncio timer set by a flow, so that Relet sees it fire and can suppress it."""

    def __init__(self, timers: LoopTimers, callback: Callable[..., object], *, ends_wait: bool) -> None:
        self._timers = timers
        self._ends_wait = ends_wait
        self._callback = callback

    def __call__(self, *args: Any) -> None:
        self._timers.handles.pop(self, None)
        if self._timers.on_fire(self._ends_wait):
            self._callback(*args)


def observe_timers(loop: asyncio.AbstractEventLoop, current: Callable[[], LoopTimers | None]) -> None:
    """Patch the event loop so that the timers which flows set are tracked.

    `current` returns the running flow's timer registry, or None outside a flow.
    """

    def observed(schedule: Schedule) -> Schedule:
        def call(when: float, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Any:
            # `call_later` and `call_at` may call each other, so avoid wrapping a callback twice.
            if isinstance(callback, _Callback) or (timers := current()) is None:
                return schedule(when, callback, *args, context=context)
            reporting = _Callback(timers, callback, ends_wait=is_called_by_a_wait())
            timers.handles[reporting] = handle = schedule(when, reporting, *args, context=context)
            return handle

        return call

    wrap_timer_methods(loop, observed)
