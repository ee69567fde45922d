"""Reuse connections, because connecting costs far more than a short transaction."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager, suppress

from relet.store.port.store import Store

MAX_IDLE = 4
"""The maximum number of idle connections that are kept open. Any number of them can be in use."""


class ConnectionPool:
    """The idle connections of one process. Thread-safe."""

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
