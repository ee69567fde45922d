"""Give each call a connection: normally the one that all threads share, and a spare one while that one is held up."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import copy_context
from threading import Condition, Lock, RLock, get_ident
from typing import TypeVar

from relet.errors import Contended, OutcomeUnknown, StoreUnavailable, UsageError
from relet.runtime.clock import FAR_FUTURE, FAR_PAST, MS, SECOND
from relet.store.connections.connectivity import fail_fast_in_this_thread
from relet.store.db.call_timer import REPLY_TIMEOUT_US, WRITE_LOCK_TIMEOUT_US, CallKind, CallTimer, steady
from relet.store.port.store import Store

R = TypeVar("R")

MAX_CONNECTIONS: dict[CallKind, int] = {"read": 2, "write": 3, "enqueue": 2, "blocked enqueue": 1}
"""How many connections the calls of each kind may use at once."""

SPARE_AFTER_US = 250 * MS
"""How long one call may hold the shared connection before other calls use spare ones."""
KEEP_SPARES_US = 10 * SECOND
"""The next call closes the spare connections once none has been needed for this long."""
CHECK_INTERVAL_US = 250 * MS
"""How often a waiting thread checks whether it should go on waiting."""
STALL_US = 4 * SECOND
"""A call counts as stalled if it holds a connection, or waits for one, for this long."""
SAVEPOINT_TIMEOUT_US = 30 * SECOND
"""How long a call waits while another thread or coroutine is in a nested block of the same transaction."""


# ── Lending ──


class ConnectionLender:
    """Lends connections to the threads of one process, one call at a time.

    `allows_spares` returns whether another connection would see the same data. That is not so in a transaction.
    """

    def __init__(self, open_store: Callable[[], Store], store: Store | None, allows_spares: Callable[[], bool]) -> None:
        self.store = store
        """The shared connection, or None if it is not open."""
        self.lock = RLock()
        self.allows_spares = allows_spares
        self._open = open_store
        self._held_since = FAR_FUTURE
        self._spares = ConnectionPool(open_store)
        self._close_spares_at = FAR_FUTURE
        self._calls: dict[CallKind, list[Lock]] = {kind: [] for kind in MAX_CONNECTIONS}
        """The calls of each kind in order of arrival. The first few may proceed, and the others sleep on their lock."""
        self._stalled_at: dict[CallKind, int] = {}
        self._savepoint: tuple[int, Condition] | None = None
        """The id of the thread that has a savepoint open, and the `Condition` on which other callers wait for it."""

    @contextmanager
    def lend(self, kind: CallKind, timer: CallTimer) -> Generator[Store]:
        """Give this thread exclusive use of a connection. Raises StoreError if the call's time runs out first."""
        calls = self._calls[kind]
        wakeup = Lock()
        wakeup.acquire()
        asked_at = steady()
        try:
            calls.append(wakeup)
            if wakeup not in calls[: MAX_CONNECTIONS[kind]]:
                self.wait(kind, timer, lambda seconds: wakeup.acquire(timeout=seconds))
            if kind in self._stalled_at or timer.ends_at != FAR_FUTURE:
                self._raise_if_out_of_time(kind, timer)
            spares = self._spares
            spare = self._lock_or_take_spare(kind, timer)
            try:
                self.count_queued_time(kind, timer)
                yield spare or self._shared_store(timer)
            finally:
                if spare is None:
                    self._held_since = FAR_FUTURE
                    self.lock.release()
                else:
                    self._close_spares_at = steady() + KEEP_SPARES_US
                    spares.put_back(spare)
        except (Contended, StoreUnavailable, OutcomeUnknown):
            self.record_stall(kind)
            raise
        finally:
            self._end_call(kind, wakeup, asked_at)

    def call_if_idle(self, kind: CallKind, timer: CallTimer, call: Callable[[Store], R]) -> R | None:
        """Make a call on the shared connection if that needs no waiting. Otherwise return None, and let `lend` do it."""
        calls = self._calls[kind]
        if calls or self._close_spares_at != FAR_FUTURE or not self.lock.acquire(blocking=False):
            return None
        place = Lock()
        try:
            calls.append(place)
            if self.store is None:
                return None
            self._held_since = timer.began_at
            with timer:
                return call(self.store)
        except (Contended, StoreUnavailable, OutcomeUnknown):
            self.record_stall(kind)
            raise
        finally:
            self._held_since = FAR_FUTURE
            self.lock.release()
            self._end_call(kind, place, timer.began_at)

    def _end_call(self, kind: CallKind, place: Lock, began_at: int) -> None:
        calls = self._calls[kind]
        calls.remove(place)
        if steady() - began_at > STALL_US:
            self.record_stall(kind)
        for next_call in calls[: MAX_CONNECTIONS[kind]]:
            with suppress(RuntimeError):  # That call has already been woken.
                next_call.release()

    def _lock_or_take_spare(self, kind: CallKind, timer: CallTimer) -> Store | None:
        """Lock the shared connection and return None, or return a spare connection."""
        # A blocked enqueue is likely to wait again, so it leaves the shared connection to other calls.
        if kind != "blocked enqueue" and (self.lock.acquire(blocking=False) or self._lock_unless_held_up(timer)):
            return None
        if not self.allows_spares():
            self.wait(kind, timer, lambda seconds: self.lock.acquire(timeout=seconds))
            return None
        while True:
            with suppress(StoreUnavailable), timer:
                return copy_context().run(self._take_spare)
            self.record_stall(kind)
            # The server may have no connection left, in which case the shared one still works.
            if self.lock.acquire(timeout=min(CHECK_INTERVAL_US, timer.left_us()) / SECOND):
                return None
            self._raise_if_out_of_time(kind, timer)

    def _lock_unless_held_up(self, timer: CallTimer) -> bool:
        held_us = max(0, steady() - self._held_since)
        return self.lock.acquire(timeout=timer.left_us(SPARE_AFTER_US - held_us) / SECOND)

    def _take_spare(self) -> Store:
        fail_fast_in_this_thread()
        return self._spares.take()

    def _shared_store(self, timer: CallTimer) -> Store:
        if self._savepoint is not None:
            self._wait_for_savepoint()
        self._held_since = steady()
        if self._held_since > self._close_spares_at:
            self._close_spares()
        if self.store is None:
            with timer:
                self.store = self._open()
        return self.store

    def wait(self, kind: CallKind, timer: CallTimer, sleep: Callable[[float], bool]) -> None:
        """Wait for other calls, by calling `sleep(seconds)` until it returns True.

        Raises StoreError if the call's time runs out, and UsageError if those calls are waiting for the caller.
        """
        began_at = steady()
        may_deadlock = kind != "read" or not self.allows_spares()
        while not sleep(min(CHECK_INTERVAL_US, timer.left_us()) / SECOND):
            if may_deadlock:
                self.raise_if_deadlocked()
                may_deadlock = False
            if steady() - began_at > STALL_US:
                self.record_stall(kind)
            self._raise_if_out_of_time(kind, timer)

    def record_stall(self, kind: CallKind) -> None:
        """Record that a call has failed or is stalled, which shortens the waits of the calls behind it."""
        if self.allows_spares():
            self._stalled_at[kind] = steady()

    def count_queued_time(self, kind: CallKind, timer: CallTimer) -> None:
        """Subtract the time since the call began from its limits, if a call ahead of it has stalled.

        A queue that moves costs nothing, so that a program can gather any number of calls on a healthy store.
        """
        if self._stalled_at.get(kind, FAR_PAST) >= timer.began_at:
            timer.queued_us = steady() - timer.began_at

    def _raise_if_out_of_time(self, kind: CallKind, timer: CallTimer) -> None:
        self.count_queued_time(kind, timer)
        store = self.store
        is_local = store is not None and store.has_single_writer
        if not timer.left_us(WRITE_LOCK_TIMEOUT_US if is_local else REPLY_TIMEOUT_US):
            raise (Contended if is_local or kind == "blocked enqueue" else StoreUnavailable)(
                f"This call gave up after {(steady() - timer.began_at) / SECOND:.1f} s, because the store is locked or "
                "does not answer. Nothing was written. Check the store (relet doctor); repeating the call is safe."
            )

    def raise_if_deadlocked(self) -> None:
        """Raise UsageError if other calls must wait for a transaction or savepoint that the caller has open."""
        self._refuse_own_savepoint()
        if (store := self.store) is not None:
            store.raise_if_caller_holds_lock()

    def begin_savepoint(self, thread: int) -> None:
        """Make other callers wait while `thread` has a savepoint open, because its rollback would undo their writes."""
        self._savepoint = thread, Condition(self.lock)

    def end_savepoint(self) -> None:
        """Record that the savepoint has ended, and wake the callers that wait for it."""
        with self.lock:
            savepoint, self._savepoint = self._savepoint, None
            if savepoint is not None:
                savepoint[1].notify_all()

    def _refuse_own_savepoint(self) -> None:
        if (savepoint := self._savepoint) is not None and savepoint[0] == get_ident():
            raise UsageError(
                "This synchronous call would deadlock. It must wait for another coroutine to leave a nested "
                "app.transaction() block, but waiting would block the event loop that runs that coroutine. Nothing "
                "was done. In async code, use the awaitable methods."
            )

    def _wait_for_savepoint(self) -> None:
        while self._savepoint is not None:
            self._refuse_own_savepoint()
            _, ended = self._savepoint
            if not ended.wait(SAVEPOINT_TIMEOUT_US / SECOND):
                raise Contended(
                    f"This call timed out after waiting {SAVEPOINT_TIMEOUT_US // SECOND} s for another thread or "
                    "coroutine to leave a nested app.transaction() block of the same transaction. Nothing was done. If "
                    "that block waits for this call, start the call inside the block."
                )

    def _close_spares(self) -> None:
        self._close_spares_at = FAR_FUTURE
        spares, self._spares = self._spares, ConnectionPool(self._open)
        spares.close()

    def close(self, timeout: float) -> None:
        """Close the connection, waiting up to `timeout` seconds for a thread that is using it.

        The next use reopens it. A spare connection that is in use is closed when its call ends.
        """
        self._close_spares()
        if self.lock.acquire(timeout=timeout):
            try:
                store, self.store = self.store, None
                if store is not None:
                    store.close()
            finally:
                self.lock.release()


# ── Idle connections ──


MAX_IDLE = 4
"""The maximum number of idle connections that are kept open. Any number of them can be in use."""


class ConnectionPool:
    """The idle connections of one process. Thread-safe.

    They are kept for reuse, because connecting costs far more than a short transaction.
    """

    def __init__(self, open_store: Callable[[], Store]) -> None:
        self._open_store = open_store
        self._idle: deque[Store] = deque()
        self._capacity = MAX_IDLE

    @contextmanager
    def borrow(self) -> Generator[Store]:
        """Lend a connection on which user code may run its own SQL, and reset it after the block."""
        store = self.take()
        with ExitStack() as closing:
            closing.callback(store.close)
            yield store
            if store.reset_for_reuse():
                closing.pop_all()
                self.put_back(store)

    def take(self) -> Store:
        """Return an idle connection or a new one. A connection that broke while idle reconnects by itself."""
        store = self._pop_idle() or self._open_store()
        store.mark_as_spare()
        return store

    def put_back(self, store: Store) -> None:
        """Keep a connection for reuse, or close it if enough are idle."""
        self._idle.append(store)
        self._close_surplus()

    def close(self) -> None:
        """Close the idle connections now, and the others when they are returned."""
        self._capacity = 0
        self._close_surplus()

    def _close_surplus(self) -> None:
        while len(self._idle) > self._capacity and (store := self._pop_idle()) is not None:
            store.close()

    def _pop_idle(self) -> Store | None:
        with suppress(IndexError):
            return self._idle.pop()
        return None
