"""Run calls from Relet's threads in the thread of Celery's loop.

That thread forks the pool's children. Application code in any other thread could hold a lock at that moment, which
would then stay locked in the child.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from threading import Event
from typing import Any, TypeVar

from relet.introspection.celery import worker_state
from relet.work.cleanup.libraries import close_thread_connections
from relet.work.system.wakeup import Wake

T = TypeVar("T")


class Loop:
    """The entrance to Celery's loop. While that loop is paused, nothing forks, and calls run in their own thread."""

    def __init__(self, consumer: Any) -> None:
        self.consumer = consumer
        self.wake = Wake()
        self.is_closed = False
        """True once the pool has stopped, so that it will report no further task."""
        self.waiters: set[Event] = set()
        """The events on which runs wait for the pool."""
        self._is_running = False
        self._calls: deque[Callable[[], object]] = deque()

    @property
    def is_stopping(self) -> bool:
        """Whether Celery must get no further task."""
        return not self._is_running or worker_state.should_stop is not None or worker_state.should_terminate is not None

    def post(self, call: Callable[[], object]) -> None:
        """Run `call` soon. An error that it raises ends the worker."""
        self._calls.append(call)
        if self._is_running:
            self.wake.set()
        else:
            self.run_pending()

    def call(self, call: Callable[[], T]) -> T:
        """Run `call`, and return its result."""
        future = Future[T]()
        self.post(partial(resolve, future, call))
        return future.result()

    def run_pending(self) -> None:
        self.wake.clear()
        for _ in range(len(self._calls)):  # Later calls wait, so that Celery gets to serve its pool and its signals.
            try:
                call = self._calls.popleft()
            except IndexError:
                return
            call()

    def resume(self) -> None:
        self._is_running = True

    def pause(self) -> None:
        self._is_running = False
        self.run_pending()

    def close(self) -> None:
        self.is_closed = True
        for waiter in self.waiters.copy():
            waiter.set()


def resolve(future: Future[T], call: Callable[[], T]) -> None:
    """In Celery's loop, run `call` and give its result or its error to the future."""
    try:
        # Celery renews Django's connections only around tasks. A result backend may have left a stale one here.
        close_thread_connections()
        future.set_result(call())
    except BaseException as error:
        future.set_exception(error)
        if isinstance(error, SystemExit | KeyboardInterrupt):  # Celery's signal handlers stop its loop this way.
            raise
