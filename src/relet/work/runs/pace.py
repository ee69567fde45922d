"""Count the calls of a continuous task, which runs its function in a loop, and sleep between those calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from threading import Event

from relet.runtime.clock import SECOND
from relet.runtime.events import ignore


class Pace:
    """Counts the calls of a continuous task, and sleeps between them.

    Only the thread that runs the task may sleep. Any thread may call `wake` to end the sleep.
    """

    def __init__(self, idle_us: int) -> None:
        self.completed = 0
        """The number of calls of the task's function that have succeeded."""
        self.reported = 0
        """The number of successful calls that have been reported to the store."""
        self._sleep_s = idle_us / SECOND
        self._woken = Event()
        self._wake_loop: Callable[[], object] = ignore

    def wake(self) -> None:
        """End the current sleep and skip all later ones, because the run is stopping."""
        self._woken.set()
        self._wake_loop()

    def sleep(self) -> None:
        """Pause between two calls. `wake` ends the pause early."""
        self._woken.wait(self._sleep_s)

    async def sleep_on_loop(self) -> None:
        """Like `sleep`, for an async task."""
        loop = asyncio.get_running_loop()
        woken = asyncio.Event()

        def wake() -> None:
            with suppress(RuntimeError):  # The event loop may be closed already.
                loop.call_soon_threadsafe(woken.set)

        self._wake_loop = wake
        if self._woken.is_set():  # `wake` may have been called before this sleep registered its wake-up callback.
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(self._sleep_s):
                await woken.wait()
