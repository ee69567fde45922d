"""Track which threads of this process are opening a connection or are inside a SQLite transaction.

This has two uses:

- A thread that is about to wait for a lock that it holds itself gets an error instead of a deadlock.
- `os.fork()` is delayed until no other thread is opening a connection or is in a transaction. Otherwise the child would
  inherit that thread's locks, which are never released there, and could never write.

The locks in question are SQLite's file locks, SQLite's internal locks, and Python's lock on a module that is being
imported.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from functools import cache
from threading import Lock, get_ident
from typing import Protocol
from weakref import WeakSet

from relet.runtime.clock import SECOND, SystemClock, pause
from relet.runtime.platform.processes import register_at_fork
from relet.store.connections.caller import in_async_task
from relet.store.connections.current import in_transaction
from relet.store.db.call_timer import WRITE_LOCK_TIMEOUT_US, current_timer
from relet.store.db.db_connection import EventLoopDeadlock, SelfDeadlock

FORK_TIMEOUT_US = 5 * SECOND
"""How long a fork waits for the transactions of other threads."""

FORK_POLL_US = 100


class WatchedConnection(Protocol):
    """A connection whose transactions are tracked."""

    url: str
    location: str
    """The path of the database file, or the name of the in-memory database."""

    @property
    def in_long_transaction(self) -> bool:
        """Whether user code has a transaction block, such as `app.transaction()`, open on this connection.

        This is False during Relet's internal transactions, and while the connection still waits for the write lock.
        """
        ...

    def close(self) -> None: ...


class _Unopened:
    """A placeholder for a connection that is still being opened."""

    url = location = ""
    in_long_transaction = False

    def close(self) -> None:
        """Do nothing, because this object is only a placeholder for a connection that is still being opened."""


class OpenTransactions:
    """The registry of open transactions on all connections of a process."""

    def __init__(self, fork: Callable[..., object]) -> None:
        """Register the fork handlers through `fork`, which has the signature of `os.register_at_fork`."""
        self._owner_threads: dict[WatchedConnection, int] = {}
        """For each connection that is in a transaction, the id of the thread that must end it."""
        self._registered: WeakSet[WatchedConnection] = WeakSet()
        self._locked_by_parent: frozenset[str] = frozenset()
        self._forking = Lock()
        self._forking_thread = 0
        self._clock = SystemClock()
        fork(
            before=self._before_fork,
            after_in_parent=self._after_fork_in_parent,
            after_in_child=self._after_fork_in_child,
        )

    def register(self, connection: WatchedConnection) -> None:
        """Register a connection, so that a forked child closes its inherited copy."""
        self._registered.add(connection)

    def begin(self, connection: WatchedConnection) -> None:
        """Record that this thread begins a transaction. If another thread is forking, wait for the fork first."""
        this_thread = self._owner_threads[connection] = get_ident()
        # Do not wait for the fork if this thread already has another transaction open.
        # The forking thread is waiting for that transaction to end, so the two threads would deadlock.
        while self._forking_thread not in (0, this_thread) and self._count_owned_by(this_thread) == 1:
            del self._owner_threads[connection]
            pause(FORK_POLL_US)
            self._owner_threads[connection] = this_thread

    def _count_owned_by(self, thread: int) -> int:
        return list(self._owner_threads.values()).count(thread)

    @contextmanager
    def opening(self) -> Generator[None]:
        """Delay forks while the block opens a connection."""
        unopened = _Unopened()
        self.begin(unopened)
        try:
            yield
        finally:
            self.end(unopened)

    def end(self, connection: WatchedConnection) -> None:
        self._owner_threads.pop(connection, None)

    def take_over(self, connection: WatchedConnection, thread: int) -> None:
        """Record that `thread` is now responsible for ending the connection's transaction."""
        if connection in self._owner_threads:
            self._owner_threads[connection] = thread

    def is_owned_by_this_thread(self, connection: WatchedConnection) -> bool:
        """Return whether the current thread is responsible for ending the connection's transaction."""
        return self._owner_threads.get(connection) == get_ident()

    def raise_if_deadlocked(self, waiting: WatchedConnection, error: Exception) -> None:
        """Raise UsageError if the connection `waiting` would wait forever for SQLite's write lock."""
        this_thread = get_ident()
        if any(
            thread == this_thread and other.location == waiting.location
            for other, thread in self._owner_threads.copy().items()
        ):
            deadlock_error = EventLoopDeadlock if in_async_task() and not in_transaction() else SelfDeadlock
            raise deadlock_error(
                f"SQLite store {waiting.url}: this call would wait forever for a transaction that its own thread has "
                "open. Nothing was done. Move the call into that transaction's block, or after it. In async code, use "
                "`async with` and the awaitable methods. In a signal handler, only enqueue jobs and read data."
            ) from error
        if waiting.location in self._locked_by_parent:
            raise SelfDeadlock(
                f"SQLite store {waiting.url}: this process was forked while its parent had a transaction open. SQLite "
                "treats that transaction as open in this process too, and it can never be ended here. Nothing was "
                "done. Fork before or after the transaction, or start processes with the 'spawn' method."
            ) from error

    def lock_timeout_message(self, waiting: WatchedConnection) -> str:
        """Return the error message for a connection that timed out waiting for the write lock."""
        held_by_this_process = any(
            other.location == waiting.location and other is not waiting and other.in_long_transaction
            for other in self._owner_threads.copy()
        )
        advice = (
            "The lock is held by a transaction of this process: app.transaction(), or a task's ctx.transaction(), "
            "which stays open until the task function returns. If that transaction waits for this call, neither can "
            "finish. Make the call in the same thread and context as the transaction"
            if held_by_this_process
            else "If the calling code has a transaction open, pass it with task.options(tx=connection). Otherwise "
            "find the program that keeps a transaction open, then repeat the call"
        )
        timer = current_timer()
        waited_us = min(WRITE_LOCK_TIMEOUT_US, timer.ends_at - timer.began_at)
        return (
            f"SQLite store {waiting.url}: another connection has been writing for {waited_us / SECOND:g} s. "
            f"Nothing was written. {advice}."
        )

    # Fork handlers
    def _before_fork(self) -> None:
        self._forking.acquire()
        this_thread = self._forking_thread = get_ident()
        until = self._clock.steady() + FORK_TIMEOUT_US
        while (
            any(thread != this_thread for thread in self._owner_threads.copy().values())
            and self._clock.steady() < until
        ):
            pause(FORK_POLL_US)

    def _after_fork_in_parent(self) -> None:
        self._forking_thread = 0
        self._forking.release()

    def _after_fork_in_child(self) -> None:
        self._forking_thread, self._forking = 0, Lock()
        open_at_fork, self._owner_threads = self._owner_threads, {}
        self._locked_by_parent |= {other.location for other in open_at_fork if other.location}
        for connection in list(self._registered):
            with suppress(Exception):
                connection.close()


@cache
def open_transactions() -> OpenTransactions:
    """Return this process's registry of open SQLite transactions. SQLite, too, tracks its locks per process."""
    return OpenTransactions(register_at_fork)
