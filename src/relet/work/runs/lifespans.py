"""Run the `app.around_worker` hooks of a process. Each starts before the first job and finishes after the last.

A hook stays in one dedicated thread, or one asyncio task, for its whole life. It therefore closes its resources where
it opened them, which many libraries require.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Iterable
from concurrent.futures import Future
from contextlib import AbstractContextManager, suppress
from threading import Event
from typing import Any, Protocol

from relet.app.tasks.hooks import Hook, HookScope
from relet.formats.textsafe import describe
from relet.logs import get_logger
from relet.runtime.threads import Thread

_LOG = get_logger("relet.hooks")


class HookLoop(Protocol):
    """The event loop on which this process runs async tasks and async hooks."""

    def begin(self, body: Coroutine[Any, Any, None]) -> None:
        """Start a coroutine on the loop, and return without waiting for it."""
        ...

    def wait(self, future: Future[None], timeout: float | None) -> None:
        """Wait for a future that the loop completes. Raises the future's exception, or TimeoutError."""
        ...


class Lifespans:
    """Starts and stops all `app.around_worker` hooks of one process."""

    def __init__(
        self, hooks: Iterable[Hook], loop: HookLoop, watch: Callable[[Hook], AbstractContextManager[None]]
    ) -> None:
        """`watch` surrounds the start of each hook, to notice one that blocks."""
        self._hooks = hooks
        self._watch = watch
        self._loop = loop
        self._started: list[Lifespan] = []
        self.failed: dict[Hook, str] = {}
        """The optional hooks that could not start, with their errors."""

    def begin(self, optional: Collection[Hook] = ()) -> None:
        """Start the `app.around_worker` hooks in order.

        If one raises that is not `optional`, stop the hooks that were already started and re-raise the error.
        """
        for hook in tuple(self._hooks):
            lifespan = Lifespan(hook, self._loop)
            try:
                with self._watch(hook):
                    lifespan.begin()
            except BaseException as error:
                if hook in optional:
                    self.failed[hook] = describe(error)
                    continue
                self.end()
                raise
            self._started.append(lifespan)

    def end(self, timeout_s: float | None = None) -> None:
        """Stop the hooks in reverse order. One that takes longer than `timeout_s` is logged and abandoned."""
        while self._started:
            lifespan = self._started.pop()
            try:
                lifespan.end(timeout_s)
            except TimeoutError:
                _LOG.error("hook %s did not finish within %s s of shutdown and was abandoned", lifespan.name, timeout_s)


class Lifespan:
    """One `app.around_worker` hook, running in its own thread or asyncio task."""

    def __init__(self, hook: Hook, loop: HookLoop) -> None:
        self.name = hook.name
        self._hook = hook
        self._loop = loop
        self._begun: Future[None] = Future()
        self._finished: Future[None] = Future()
        self._request_stop: Callable[[], object]

    def begin(self) -> None:
        """Run the startup part of this `around_worker` hook, up to its `yield`. The hook's errors propagate."""
        if self._hook.is_async:
            self._loop.begin(self._run_on_loop())
        else:
            Thread(target=self._run_in_thread, name=f"relet-{self.name}", daemon=True).start()
        self._wait(self._begun, None)

    def end(self, timeout_s: float | None) -> None:
        """Run the part of the hook after its `yield`. Raises TimeoutError if that takes longer than `timeout_s`."""
        with suppress(RuntimeError):  # The hook's event loop may be closed already.
            self._request_stop()
        self._wait(self._finished, timeout_s)

    def _wait(self, future: Future[None], timeout: float | None) -> None:
        self._loop.wait(future, timeout) if self._hook.is_async else future.result(timeout)

    def _run_in_thread(self) -> None:
        stop_requested = Event()
        self._request_stop = stop_requested.set
        try:
            with HookScope(self._hook):
                self._begun.set_result(None)
                stop_requested.wait()
        except BaseException as error:  # noqa: BLE001  a hook may raise anything
            self._fail(error)
        finally:
            self._finished.set_result(None)

    async def _run_on_loop(self) -> None:
        stop_requested = asyncio.Event()
        loop = asyncio.get_running_loop()
        self._request_stop = lambda: loop.call_soon_threadsafe(stop_requested.set)
        try:
            async with HookScope(self._hook):
                self._begun.set_result(None)
                await stop_requested.wait()
        except BaseException as error:  # noqa: BLE001  a hook may raise anything
            self._fail(error)
        finally:
            self._finished.set_result(None)

    def _fail(self, error: BaseException) -> None:
        if self._begun.done():
            _LOG.error("hook %s failed during shutdown", self.name, exc_info=error, extra={"event": "hook.failed"})
        else:
            self._begun.set_exception(error)
