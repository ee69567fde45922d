"""Identify the async task or thread that makes a store call, also when a helper thread makes the call for it."""

from __future__ import annotations

import sys
from contextvars import ContextVar
from threading import get_ident

_ACTING_FOR: ContextVar[int] = ContextVar("relet_asker", default=0)


def caller_id() -> int:
    """Return an id for the async task or thread on whose behalf the current code runs."""
    task = _current_task()
    return _ACTING_FOR.get() or (get_ident() if task is None else id(task))


def in_async_task() -> bool:
    """Return whether the current code runs in an asyncio task."""
    return _current_task() is not None


def loop_runs_here() -> bool:
    """Return whether an event loop runs in this thread, so that a blocking call would stall it."""
    if "asyncio" not in sys.modules:
        return False
    import asyncio

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def act_for(caller: int) -> None:
    """Make `caller_id` return `caller` in the current context.

    A helper thread uses this when it makes store calls for a waiting thread or async task.
    """
    _ACTING_FOR.set(caller)


def _current_task() -> object | None:
    """Return the current asyncio task, or None.

    Does not import asyncio, because that takes longer than a typical job.
    """
    if "asyncio" not in sys.modules:
        return None
    import asyncio

    try:
        return asyncio.current_task()
    except RuntimeError:
        return None
