"""Run the blocking store calls of an async transaction, each in its own thread.

A thread pool could deadlock. Calls often wait for another transaction's lock, on the whole SQLite database or on a
PostgreSQL row. If waiting calls filled the pool, the transaction that holds the lock would get no thread in which to
finish.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from contextvars import copy_context
from threading import Thread, get_ident
from typing import Protocol, TypeVar

from relet.store.connections.caller import act_for, caller_id

T = TypeVar("T")


def run_in_own_thread(call: Callable[[], T]) -> Future[T]:
    """Start `call` in a new thread, in the caller's context. If no thread can be started, run it immediately."""
    future: Future[T] = Future()
    try:
        Thread(target=copy_context().run, args=(run_for_caller, future, call, caller_id()), name="relet-apart").start()
    except RuntimeError:
        copy_context().run(run_for_caller, future, call, caller_id())
    return future


class OpenTransaction(Protocol):
    """An open transaction that can be handed to another thread."""

    def take_over(self, thread: int) -> None:
        """Record that `thread` is now responsible for ending the transaction."""
        ...


L = TypeVar("L", bound=OpenTransaction)


async def begin_in_own_thread(begin: Callable[[], L], undo: Callable[[], object]) -> L:
    """Run `begin` in a new thread, and make the calling thread the owner of the transaction that it opens.

    If the caller is cancelled, the transaction may still open later. `undo` then rolls it back at once, so that it does
    not block other writers.
    """
    owner = get_ident()

    def begin_and_hand_over() -> L:
        transaction = begin()
        # Make the caller's thread the transaction's owner before this helper thread exits. Otherwise a new thread that
        # reuses this thread's id would be mistaken for the owner.
        transaction.take_over(owner)
        return transaction

    import asyncio

    future = run_in_own_thread(begin_and_hand_over)
    try:
        return await asyncio.wrap_future(future)
    except asyncio.CancelledError:
        future.add_done_callback(lambda late: late.cancelled() or late.exception() or undo())
        raise


async def end_in_own_thread(end: Callable[[], T]) -> T:
    """Run `end` (a commit or rollback) in a new thread, and let it finish even if the caller is cancelled."""
    import asyncio

    return await asyncio.shield(asyncio.wrap_future(run_in_own_thread(end)))


def run_for_caller(future: Future[T], call: Callable[[], T], caller: int) -> None:
    """Run `call` in this helper thread, and store its result or exception in `future`.

    `caller` is the id of the thread or async task that waits for it. Nothing runs if the future has been cancelled.
    """
    act_for(caller)
    if not future.set_running_or_notify_cancel():
        return
    try:
        result = call()
    except BaseException as error:  # noqa: BLE001  The future passes it to the caller.
        future.set_exception(error)
    else:
        future.set_result(result)
