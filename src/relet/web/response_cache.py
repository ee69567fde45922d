"""A short-lived cache of responses, so that a page costs the same for many viewers as for one."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable
from concurrent.futures import Future
from typing import Any, TypeVar

from relet.runtime.clock import SECOND, Clock

T = TypeVar("T")

MIN_TTL_US = SECOND
MAX_TTL_US = 5 * SECOND
TTL_FACTOR = 20
"""How long a slow response stays cached, as a multiple of the time that it took to compute.

The lifetime is capped at `MAX_TTL_US`. Recomputing any one response thus takes about 5% of a processor's time.
"""
MAX_ENTRIES = 200
"""The maximum number of cached responses. The least recently used one is evicted first."""


class _Entry:
    __slots__ = ("expires_at", "future", "started_at")

    def __init__(self, started_at: int, future: Future[Any]) -> None:
        self.started_at = started_at
        self.expires_at = started_at + MIN_TTL_US
        self.future = future

    def mark_done(self, at: int) -> None:
        """Keep the response cached for longer if it was slow to compute. `at` is the time at which it became ready."""
        self.expires_at = max(self.expires_at, self.started_at + min(MAX_TTL_US, TTL_FACTOR * (at - self.started_at)))

    def is_valid(self, now: int) -> bool:
        """Return whether this entry can be reused: it is still being computed, or it has succeeded and not expired."""
        future = self.future
        return not future.done() or (now < self.expires_at and not future.cancelled() and future.exception() is None)


class ResponseCache:
    """Caches responses for a second, or longer if they were slow to compute. Thread-safe.

    Call `clear` after a change, so that the user who made it sees the result.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._entries: OrderedDict[Hashable, _Entry] = OrderedDict()

    def get(self, key: Hashable, make: Callable[[], Future[T]]) -> Future[T]:
        """Return the cached future for `key`, or start a new one with `make`.

        The future is shared, so callers must not cancel it or modify its result.
        """
        now = self._clock.steady()
        with self._lock:
            entry = self._entries.get(key)
            if entry is not None and entry.is_valid(now):
                self._entries.move_to_end(key)
                return entry.future
            self._evict(now)
            future = make()
            entry = self._entries[key] = _Entry(now, future)
            self._entries.move_to_end(key)
        future.add_done_callback(lambda _: entry.mark_done(self._clock.steady()))
        return future

    def __len__(self) -> int:
        return len(self._entries)

    def clear(self) -> None:
        """Drop all cached responses."""
        with self._lock:
            self._entries.clear()

    def _evict(self, now: int) -> None:
        """Remove expired entries to free memory, and make room for one new entry."""
        for key in [key for key, entry in self._entries.items() if not entry.is_valid(now)]:
            del self._entries[key]
        while len(self._entries) >= MAX_ENTRIES:
            self._entries.popitem(last=False)
