"""A pool of connections for `ctx.transaction()`. Each open transaction has a connection to itself."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from relet.errors import StoreError
from relet.job.settlement import Settle, SettleAnswer
from relet.store.db.db_connection import EventLoopDeadlock, NoFreeConnection
from relet.store.port.run_locks import RunMark
from relet.store.port.store import EffectsTransaction, Store, close_quietly
from relet.store.port.values import JobUpdates

T = TypeVar("T")
MAX_IDLE = 16
"""The most idle connections that are kept open. It is enough for the default of 10 jobs at once."""


class EffectConnections:
    """Opens and reuses the store connections on which tasks run `ctx.transaction()`. Thread-safe."""

    def __init__(self, open_store: Callable[[], Store]) -> None:
        self._open_store = open_store
        self._idle: deque[Store] = deque()
        self._unused = 0
        """How many connections have stayed idle the whole time since the last call of `close_unused`."""

    def begin(self, session_id: bytes, mark: RunMark) -> EffectsTransaction:
        """Open a transaction on a dedicated connection. Raises StoreError."""
        while (idle := self._pop_idle()) is not None:
            try:
                return self._begin_on(idle, session_id, mark)
            except NoFreeConnection:
                raise
            except StoreError:  # An idle connection may have died. Try the next one instead of failing the task.
                continue
        return self._begin_on(self._open_store(), session_id, mark)

    def _pop_idle(self) -> Store | None:
        with suppress(IndexError):
            store = self._idle.pop()
            self._unused = min(self._unused, len(self._idle))
            return store
        return None

    def _begin_on(self, store: Store, session_id: bytes, mark: RunMark) -> EffectsTransaction:
        store.mark_as_spare()
        try:
            return _PooledEffects(store.begin_effects(session_id, mark), store, self._release)
        except (
            NoFreeConnection,
            EventLoopDeadlock,
        ):  # The store is intact, and opening another would take a connection.
            self._release(store, healthy=True)
            raise
        except BaseException:
            close_quietly(store)
            raise

    def _release(self, store: Store, healthy: bool) -> None:
        if healthy and len(self._idle) < MAX_IDLE:
            self._idle.append(store)
        else:
            close_quietly(store)

    def close_unused(self) -> None:
        """Close the pooled connections that have stayed idle since this method was last called."""
        with suppress(IndexError):
            for _ in range(self._unused):
                close_quietly(self._idle.popleft())
        self._unused = len(self._idle)

    def close(self) -> None:
        """Close the idle connections."""
        while (idle := self._pop_idle()) is not None:
            close_quietly(idle)


class _PooledEffects:
    """The transaction behind a `ctx.transaction()` block. It returns its connection to the pool when it ends."""

    def __init__(self, effects: EffectsTransaction, store: Store, release: Callable[[Store, bool], None]) -> None:
        self.connection = effects.connection
        self.store = store
        self.take_over = effects.take_over
        self.is_connection_loss = effects.is_connection_loss
        self._effects = effects
        self._release = release
        self._ended = False

    def settle(self, settle: Settle, updates: JobUpdates) -> SettleAnswer:
        return self._end_with(lambda: self._effects.settle(settle, updates))

    def commit(self) -> None:
        self._end_with(self._effects.commit)

    def roll_back(self) -> None:
        self._end_with(self._effects.roll_back)

    def _end_with(self, end: Callable[[], T]) -> T:
        healthy = False
        try:
            answer = end()
            healthy = True
        finally:
            if not self._ended:
                self._ended = True
                self._release(self.store, healthy)
        return answer
