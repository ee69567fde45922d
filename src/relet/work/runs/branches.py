"""What an async run has started beside itself. If the run fails, its orphans are ended, so that none overlaps the retry.

An "orphan" is work whose result no code can get any more:

- an asyncio task that `asyncio.gather` has made from a coroutine, once that `gather` has ended
- a call in a thread, as with `asyncio.to_thread`, once its wait was cancelled or its `gather` has ended

Any other task may serve later jobs too, as a shared sender or the refresh of a token does. It is left alone.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakSet

from relet.errors import Halted
from relet.introspection.asyncio import has_gather_ended
from relet.introspection.halting import HaltableThreads
from relet.runtime.clock import ticks

POLL_S = 0.01
"""How often a failed run checks whether its branches have ended. A cancelled call in a thread has no future left."""
_WHY_CANCELLED = "Another branch of this asyncio.gather has failed, and so has its job."


@dataclass(eq=False)
class _ThreadCall:
    caller: asyncio.Task[Any] | None
    future: asyncio.Future[Any] | None = None
    thread: HaltableThreads = field(default_factory=HaltableThreads)

    @property
    def is_running(self) -> bool:
        """Whether a thread has begun the call, and was not halted. A call may also still wait for a busy pool."""
        return bool(self.thread.members) and not self.thread.is_halted

    @property
    def is_cancelled(self) -> bool:
        return self.future is not None and self.future.cancelled()


class Branches:
    """The unfinished asyncio tasks and calls in threads of one run."""

    def __init__(self) -> None:
        self.gathered: dict[asyncio.Task[Any], asyncio.Task[Any]] = {}
        """The tasks that `gather` has made for the application's own code, each with the task that has called it."""
        self.started: dict[asyncio.Task[Any], None] = {}
        """The tasks that the application's own code has started in any way, except from an independent task."""
        self.independent: WeakSet[asyncio.Task[Any]] = WeakSet()
        """The tasks that a cancellation of the run would not reach, as those from `create_task`, and their children."""
        self._calls: dict[_ThreadCall, None] = {}
        self._failed_task: asyncio.Task[Any] | None = None
        """The asyncio task of the run's function, once that has failed."""

    def call_in_thread(
        self, submit: Callable[[Callable[[], Any]], asyncio.Future[Any]], function: Callable[[], Any]
    ) -> asyncio.Future[Any]:
        """Let `submit` pass the function to a thread, and record the call until that thread has finished it."""
        call = _ThreadCall(asyncio.current_task())

        def run() -> Any:
            try:
                with call.thread:
                    if call.is_cancelled:  # It may already have been forgotten.
                        raise Halted
                    return function()
            finally:
                self._calls.pop(call, None)

        def forget_unless_running(_: object) -> None:
            if not call.thread.members:
                self._calls.pop(call, None)

        future = call.future = submit(run)
        self._calls[call] = None
        future.add_done_callback(forget_unless_running)
        return future

    async def cancel_and_wait(self, timeout_us: int) -> None:
        """Cancel the orphaned tasks. Wait for them, for tasks that are already cancelled, and for the run's threads."""
        self._failed_task = asyncio.current_task()
        deadline = ticks() + timeout_us * 1000
        while True:
            for task in self._orphaned_tasks():
                if not task.cancelling():  # A second request would interrupt its cleanup.
                    task.cancel(_WHY_CANCELLED)
            if not self._is_worth_waiting() or ticks() >= deadline:
                return
            await asyncio.sleep(POLL_S)

    def _is_worth_waiting(self) -> bool:
        return any(task.cancelling() for task in (*self.started.copy(), *self.gathered.copy())) or any(
            call.is_running and (call.is_cancelled or self._has_ended(call.caller)) for call in self._calls.copy()
        )

    @property
    def has_orphans(self) -> bool:
        return bool(self._orphaned_tasks() or self.threads_to_halt())

    def tasks_that_go_on(self) -> list[asyncio.Task[Any]]:
        return [task for task in self.started.copy() if not (task.done() or task.cancelling())]

    def threads_to_halt(self) -> list[HaltableThreads]:
        """Return the threads of orphaned calls. If the function has not ended, add those that it may be waiting for."""
        return [
            call.thread
            for call in self._calls.copy()
            if self._is_orphaned(call) or (self._failed_task is None and call.caller not in self.independent)
        ]

    def _orphaned_tasks(self) -> list[asyncio.Task[Any]]:
        return [
            task for task, caller in self.gathered.copy().items() if self._has_ended(caller) and has_gather_ended(task)
        ]

    def _is_orphaned(self, call: _ThreadCall) -> bool:
        return call.is_cancelled or (self._has_ended(call.caller) and has_gather_ended(call.future))

    def _has_ended(self, caller: asyncio.Task[Any] | None) -> bool:
        """Return whether a task's code has ended. Until then, what its `gather` has left over is its own concern."""
        return caller is not None and (caller is self._failed_task or caller.done())
