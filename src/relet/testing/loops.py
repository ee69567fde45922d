"""The event loops on which the harness runs async tasks."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from collections.abc import Callable, Coroutine
from contextlib import closing
from typing import Any, TypeVar

from relet.runtime.threads import ThreadPoolExecutor
from relet.store.connections.caller import loop_runs_here
from relet.store.external_tx.django import ASYNC_ORM, has_django

T = TypeVar("T")


class TestLoop:
    """Lends an async test's own loop to its tasks, while the test awaits one of the harness's methods."""

    __test__ = False

    def __init__(self) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self._thread = ThreadPoolExecutor(1, "relet-test-harness")

    async def call(self, method: Callable[[], T]) -> T:
        """Run a blocking method of the harness in a thread, so that the test's loop is free to run the async tasks."""
        if has_django() and ASYNC_ORM.fits():
            from asgiref.sync import sync_to_async

            # That thread has the test's connection, and `_run_with_django_orm` leads from it back to the test's loop.
            return await sync_to_async(method)()
        self.loop = asyncio.get_running_loop()
        try:
            return await self.loop.run_in_executor(self._thread, contextvars.copy_context().run, method)
        finally:
            self.loop = None

    def blocking(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a function of the test, which may be async, so that the harness's thread can call it."""

        def call(*args: Any) -> Any:
            value = function(*args)
            with closing(HarnessLoop(self)) as loop:
                return loop.run(value) if inspect.iscoroutine(value) else value

        return call

    def close(self) -> None:
        """End the thread."""
        self._thread.shutdown(wait=False)


class HarnessLoop:
    """Run all async tasks of a test on one event loop.

    The loop runs in the calling thread, or in a helper thread if the calling thread already has a running loop. While a
    test awaits the harness, the test's own loop is used instead.
    """

    def __init__(self, test_loop: TestLoop) -> None:
        self._test_loop = test_loop
        self._runner = asyncio.Runner()
        self._helper_thread: tuple[ThreadPoolExecutor, asyncio.Runner] | None = None

    def run(self, body: Coroutine[Any, Any, Any]) -> Any:
        """Run the coroutine until it finishes, and return its result."""
        if (loop := self._test_loop.loop) is not None and not loop_runs_here():
            return asyncio.run_coroutine_threadsafe(body, loop).result()
        context = contextvars.copy_context()
        if not loop_runs_here():
            uses_orm = has_django() and ASYNC_ORM.fits()
            return _run_with_django_orm(body) if uses_orm else self._runner.run(body, context=context)
        if self._helper_thread is None:
            self._helper_thread = ThreadPoolExecutor(1, "relet-test"), asyncio.Runner()
        pool, runner = self._helper_thread
        return pool.submit(runner.run, body, context=context).result()

    def close(self) -> None:
        """Close the event loops. It is safe to call this more than once."""
        self._runner.close()
        if self._helper_thread is not None:
            pool, runner = self._helper_thread
            self._helper_thread = None
            pool.submit(runner.close).result()
            pool.shutdown()


def _run_with_django_orm(body: Coroutine[Any, Any, Any]) -> Any:
    """Run the coroutine so that its Django ORM calls execute in the calling thread.

    A Django test runs inside a transaction, and only the calling thread's database connection can see its uncommitted
    rows.
    """
    from asgiref.sync import async_to_sync

    async def wait() -> Any:
        return await body

    return async_to_sync(wait)()
