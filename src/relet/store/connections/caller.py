"""Identify the async task or thread that makes a store call, and run blocking calls for it in helper threads.

Each blocking store call of an async transaction runs in its own thread, because a thread pool could deadlock. Calls
often wait for another transaction's lock, on the whole SQLite database or on a PostgreSQL row. If waiting calls filled
the pool, the transaction that holds the lock would get no thread in which to finish.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import ContextVar, copy_context
from threading import Lock, get_ident
from typing import TYPE_CHECKING, TypeVar

from relet.runtime.threads import Thread

if TYPE_CHECKING:
    from relet.store.port.store import StoreTransaction

_ACTING_FOR: ContextVar[int] = ContextVar("relet_asker", default=0)


# ── Identifying the caller ──


def caller_id() -> int:
    """Return an id for the async task or thread on whose behalf the current code runs."""
    task = current_task()
    return _ACTING_FOR.get() or (get_ident() if task is None else id(task))


def in_async_task() -> bool:
    return current_task() is not None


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


def current_task() -> object | None:
    """Return the current asyncio task, or None. Importing asyncio is avoided, as it takes longer than a typical job."""
    if "asyncio" not in sys.modules:
        return None
    import asyncio

    try:
        return asyncio.current_task()
    except RuntimeError:
        return None


# ── Helper threads ──


T = TypeVar("T")


def run_in_own_thread(call: Callable[[], T]) -> Future[T]:
    """Start `call` in a new thread, in the caller's context. If no thread can be started, run it immediately."""
    future: Future[T] = Future()
    try:
        Thread(target=copy_context().run, args=(run_for_caller, future, call, caller_id()), name="relet-apart").start()
    except RuntimeError:
        copy_context().run(run_for_caller, future, call, caller_id())
    return future


L = TypeVar("L", bound="StoreTransaction")


async def begin_in_own_thread(begin: Callable[[], L], undo: Callable[[], object]) -> L:
    """Open a transaction from async code, by running the blocking function `begin` in a new thread.

    The calling thread becomes the transaction's owner. Cancelling the caller does not stop `begin`, so the transaction
    may still open. `undo` then rolls it back at once, so that it does not block other writers.
    """
    owner = get_ident()
    # The hand-over and the caller's cancellation each try to take this lock, and the first one keeps it. The thread
    # that owns the transaction must also roll it back, or its next store call would be mistaken for a deadlock.
    decided = Lock()

    def begin_and_hand_over() -> L:
        transaction = begin()
        if decided.acquire(blocking=False):
            # Hand the transaction to the caller's thread before this helper thread exits.
            # Owners are recorded by thread id, and a later thread could be given the helper's id.
            transaction.take_over(owner)
        else:
            undo()
        return transaction

    import asyncio

    future = run_in_own_thread(begin_and_hand_over)
    try:
        return await asyncio.wrap_future(future)
    except asyncio.CancelledError:
        if not decided.acquire(blocking=False):
            future.result()  # The helper thread is handing the transaction over, and has nothing else left to do.
            undo()
        raise


async def end_in_own_thread(end: Callable[[], T]) -> T:
    """Run `end` (a commit or rollback) in a new thread, and let it finish even if the caller is cancelled."""
    import asyncio

    return await asyncio.shield(asyncio.wrap_future(run_in_own_thread(end)))


def run_for_caller(future: Future[T], call: Callable[[], T], caller: int) -> None:
    """Run `call` in this helper thread, and store its result or exception in `future`.

    `caller` is the id of the thread or async task that waits for it. Nothing runs if the future has been cancelled.
    """
    _ACTING_FOR.set(caller)
    if not future.set_running_or_notify_cancel():
        return
    try:
        result = call()
    except BaseException as error:  # noqa: BLE001  The future passes it to the caller.
        future.set_exception(error)
    else:
        future.set_result(result)
