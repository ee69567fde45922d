"""Read where a thread or an asyncio task is at this moment. Stacks are outermost first, and hold no local values."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from itertools import islice
from traceback import FrameSummary, StackSummary, walk_stack
from types import FrameType
from typing import Any

from relet.runtime.clock import MS, pause

_SUSPENSION_POLLS = 1_000
_MAX_AWAITS = 1_000
"""Tasks that await each other in a circle would otherwise give an endless stack."""


def frames_of_thread(ident: int | None) -> list[FrameSummary]:
    """Return the stack of a thread. It is empty if the thread has ended, or is a greenlet."""
    top = None if ident is None else sys._current_frames().get(ident)
    return [] if top is None else _summarize(walk_stack(top))[::-1]


def frames_of_task(task: asyncio.Task[Any] | None, loop_thread: int | None) -> list[FrameSummary]:
    """Return the chain of awaits of a suspended task. Without one, return the stack of the loop's thread."""
    if task is None or getattr(task.get_coro(), "cr_running", False):
        return frames_of_thread(loop_thread)
    return _summarize((frame, frame.f_lineno) for frame in islice(_awaiting_frames(task), _MAX_AWAITS))


def frames_once_suspended(task: Any) -> Iterator[FrameType]:
    """Yield the chain of awaits of a task in another thread. A task that has just handed work over is still running."""
    for _ in range(_SUSPENSION_POLLS):
        if not getattr(task.get_coro(), "cr_running", False):
            break
        pause(MS)
    return islice(_awaiting_frames(task), _MAX_AWAITS)


def _summarize(frames: Iterator[tuple[FrameType, int]]) -> list[FrameSummary]:
    try:
        return StackSummary.extract(frames)
    except Exception:  # noqa: BLE001  a module's loader may fail to return its source, which must not prevent a stop
        return []


def _awaiting_frames(future: object) -> Iterator[FrameType]:
    """Yield the frames of a task, and then those of the task that it awaits. Of a `gather`, follow one unfinished task."""
    while future is not None:
        if not isinstance(future, asyncio.Task):
            future = next((child for child in getattr(future, "_children", ()) if not child.done()), None)
            continue
        task: Any = future  # pyright: ignore[reportUnknownVariableType]  the type of its result does not matter
        coroutine = task.get_coro()
        while (frame := getattr(coroutine, "cr_frame", None)) is not None:
            yield frame
            coroutine = coroutine.cr_await
        future = getattr(task, "_fut_waiter", None)
