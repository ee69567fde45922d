"""Support for async callers.

Each async method runs its blocking counterpart in a small thread pool, so nothing is implemented twice. A polling loop
is likewise written once, as a `Waiting` generator.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Generator
from concurrent.futures import Future
from contextlib import closing, suppress
from contextvars import copy_context
from typing import NamedTuple, TypeVar, get_args

from relet.errors import StoreUnavailable
from relet.runtime.clock import SECOND, pause
from relet.runtime.threads import ThreadPoolExecutor
from relet.store.connections.caller import caller_id, run_for_caller, run_in_own_thread
from relet.store.connections.current import in_transaction, waiting_for_store
from relet.store.db.call_timer import AWAITED_SINCE, CallKind, steady

T = TypeVar("T")
Polled = TypeVar("Polled")


class Pause(NamedTuple):
    """A sleep of `us` microseconds, which ends early when the future `until` completes."""

    us: int = 0
    until: Future[None] | None = None


Waiting = Generator[Pause, Polled, T]
"""A polling loop that yields how long to sleep, receives the next poll's result, and returns when the wait is over."""

THREADS = 4


class Threads:
    """Small thread pools that run blocking methods for async callers, one for each kind of call.

    Each process creates its own at first use, including a forked child.
    """

    def __init__(self) -> None:
        self._pools: dict[tuple[int, CallKind], ThreadPoolExecutor] = {}

    async def run(self, verb: Callable[[], T], kind: CallKind = "write") -> T:
        """Run the short blocking function `verb` in a pool thread, with the caller's context variables.

        If the caller is cancelled before the function starts, the function never runs. If the caller is cancelled
        later, the function still completes its writes.

        Starting a thread can fail, for example while the interpreter exits. The function then runs in the calling
        thread. Raising an error instead would mislead the caller, because the pool might still run the function later.

        Inside a database transaction, the function gets a dedicated thread, because all pool threads may be blocked
        until that transaction ends.
        """
        import asyncio

        if in_transaction():
            return await asyncio.wrap_future(run_in_own_thread(verb))
        future: Future[T] = Future()
        context = copy_context()
        context.run(AWAITED_SINCE.set, steady())
        try:
            self._pool(kind).submit(context.run, run_for_caller, future, verb, caller_id())
        except RuntimeError:
            if future.cancel():
                return verb()
        with waiting_for_store():
            return await asyncio.wrap_future(future)

    def close(self, *, wait: bool = True) -> None:
        """Shut down this process's thread pools."""
        for kind in get_args(CallKind):
            if (pool := self._pools.pop((os.getpid(), kind), None)) is not None:
                pool.shutdown(wait)

    def _pool(self, kind: CallKind) -> ThreadPoolExecutor:
        key = os.getpid(), kind
        return self._pools.get(key) or self._pools.setdefault(key, ThreadPoolExecutor(THREADS, "relet-aio"))


def _tolerate_outages(poll: Callable[[], Polled]) -> Callable[[], Polled]:
    """Wrap the function `poll` so that a wait continues while the database is unreachable.

    When `poll` raises StoreUnavailable, the wrapper returns the previous result instead. There are two exceptions. The
    error of the very first poll is raised, because the database URL may be wrong. An error inside a transaction is
    raised, because the transaction was lost with the connection.
    """
    last: list[Polled] = []

    def poll_or_last_result() -> Polled:
        try:
            last[:] = [poll()]
        except StoreUnavailable:
            if not last or in_transaction():
                raise
        return last[0]

    return poll_or_last_result


def wait(waiting: Waiting[Polled, T], poll: Callable[[], Polled]) -> T:
    """Drive the polling loop `waiting` with the results of `poll()`, blocking this thread."""
    poll = _tolerate_outages(poll)
    with closing(waiting):
        try:
            pause_us, until = next(waiting)
            while True:
                if until is None:
                    pause(pause_us)
                else:
                    with suppress(TimeoutError):
                        until.result(pause_us / SECOND)
                pause_us, until = waiting.send(poll())
        except StopIteration as end:
            return end.value


async def await_(waiting: Waiting[Polled, T], poll: Callable[[], Polled], threads: Threads) -> T:
    """Drive the polling loop `waiting` on the event loop. Only `poll()` occupies a thread, and sleeping does not."""
    import asyncio

    poll = _tolerate_outages(poll)
    with closing(waiting):
        try:
            pause_us, until = next(waiting)
            while True:
                if until is None:
                    await asyncio.sleep(pause_us / SECOND)
                else:
                    await asyncio.wait([asyncio.wrap_future(until)], timeout=pause_us / SECOND)
                pause_us, until = waiting.send(await threads.run(poll, "read"))
        except StopIteration as end:
            return end.value
