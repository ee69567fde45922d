"""What an async run has started beside itself. If the run fails, that is ended first, so that none overlaps the retry.

A "branch" is an asyncio task that the application's own code has started, as with `asyncio.gather`, or a call that the
run has passed to a thread, as with `asyncio.to_thread`. A library's tasks, such as those of a connection pool, often
serve later jobs too. They and whatever they start are left alone.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any
from weakref import WeakSet

from relet.errors import Halted
from relet.introspection.halting import HaltableThreads
from relet.runtime.clock import ticks

POLL_S = 0.01
"""How often a failed run checks whether its branches have ended. A cancelled call in a thread has no future left."""
_WHY_CANCELLED = (
    "The job that started this asyncio task has failed. Start a task that serves several jobs in app.around_worker."
)


class Branches:
    """The unfinished branches of one run."""

    def __init__(self) -> None:
        self.tasks: dict[asyncio.Task[Any], None] = {}
        self.threads = HaltableThreads()
        self.foreign_tasks: WeakSet[asyncio.Task[Any]] = WeakSet()
        """The tasks that have inherited the run's context, but are left alone."""

    @property
    def are_running(self) -> bool:
        return bool(self.tasks or self.threads.members)

    def call_in_thread(self, is_cancelled: Callable[[], bool], call: Callable[..., Any], *args: Any) -> Any:
        with ExitStack() as stack:
            try:
                stack.enter_context(self.threads)
            except Halted:
                if is_cancelled():  # Otherwise it may be cleanup that a library has shielded.
                    raise
            return call(*args)

    async def cancel_and_wait(self, timeout_us: int) -> None:
        """Cancel the tasks, and wait for them and for the threads, unless those are halted meanwhile."""
        for task in self.tasks.copy():
            if not task.cancelling():  # A second request would interrupt its cleanup.
                task.cancel(_WHY_CANCELLED)
        deadline = ticks() + timeout_us * 1000
        while self.are_running and not self.threads.is_halted and ticks() < deadline:  # noqa: ASYNC110  see POLL_S
            await asyncio.sleep(POLL_S)
