"""End a thread's wait in `subprocess.run` or `asyncio.run`, which reaches no safe point until it returns."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from types import FrameType
from typing import Any, NoReturn

from relet.introspection.frames import package_of
from relet.introspection.live_stacks import frames_once_suspended
from relet.introspection.own_code import OwnCode
from relet.introspection.safe_points import is_in_finally_block, may_be_cleaning_up
from relet.runtime.platform.processes import kill_with_descendants

_AWAITED_VARIABLES = {
    ("subprocess", "run"): "process",
    ("subprocess", "call"): "p",
    ("asyncio", "Runner.run"): "task",
    ("asyncio", "BaseEventLoop.run_until_complete"): "future",
}
"""The functions that wait, each with its variable that holds the process or the asyncio task."""
_CLEANUP_POLL_S = 0.05


def end_wait(stack: Sequence[FrameType], own_code: OwnCode, halt: Callable[[], NoReturn]) -> bool:
    """End the innermost wait that own code has begun outside its cleanup, and return whether there is one.

    `stack` begins with the innermost frame. The thread calls `halt` once its subprocess has been killed.
    """
    for depth, frame in enumerate(stack):
        variable = _AWAITED_VARIABLES.get((package_of(frame), frame.f_code.co_qualname))
        if variable is None or not _may_end(stack[depth:], own_code):
            continue
        awaited: Any = frame.f_locals.get(variable)
        is_shared = variable == "future" and not frame.f_locals.get("new_task")  # The caller has passed it in.
        if awaited is None or is_shared:
            continue
        if package_of(frame) == "asyncio":
            awaited.get_loop().call_soon_threadsafe(_cancel_after_cleanup, awaited, own_code)
        else:
            _halt_instead_of_returning(awaited, halt)
            kill_with_descendants(awaited)
        return True
    return False


def _may_end(frames: Sequence[FrameType], own_code: OwnCode) -> bool:
    if any(frame.f_code.co_qualname == "Runner.close" for frame in frames):  # `asyncio.run` is cleaning up.
        return False
    caller = next(frame for frame in frames if package_of(frame) not in (package_of(frames[0]), "uvloop"))
    is_own = (
        own_code.runs_in(caller) or package_of(caller) == "relet"
    )  # Relet makes the call that `to_thread` was given.
    return is_own and not any(map(may_be_cleaning_up, filter(own_code.runs_in, frames)))


def _halt_instead_of_returning(process: Any, halt: Callable[[], NoReturn]) -> None:
    """Keep the caller from taking the kill for a failure of its program, or from using half of its output.

    `run` and `call` always end with a call of `wait`.
    """

    def wait(timeout: float | None = None) -> NoReturn:
        del process.wait
        process.wait(timeout)
        halt()

    process.wait = wait


def _cancel_after_cleanup(task: asyncio.Task[Any], own_code: OwnCode) -> None:
    if any(map(is_in_finally_block, filter(own_code.runs_in, frames_once_suspended(task)))):
        task.get_loop().call_later(_CLEANUP_POLL_S, _cancel_after_cleanup, task, own_code)
    else:
        task.cancel("The job's run was given up.")
