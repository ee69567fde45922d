"""Record the start of each task in the threads, gevent and eventlet pools, just before the task begins.

In these pools, running tasks can keep Relet's threads from the processor for seconds. A claim therefore says little
about whether its task has begun, and no timer could mark it as not begun in time.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import islice
from threading import Lock

from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.history import BEGINS_WITHIN_SECONDS, announce_records, record_starts
from relet.job.job import ClaimKey
from relet.runtime.clock import FAR_PAST, HOUR, MS, SECOND

GROUP_US = 10 * MS
"""As many starts share a commit as can take place in this time. A kill buries the rest of a group without a run."""
MAX_GROUP = 64
GROUPS_AHEAD = 4
"""The worker claims no more jobs while this many groups have yet to begin, because other workers could run them."""


@dataclass(eq=False)
class _Start:
    key: ClaimKey
    needs_record: bool
    may_begin: bool | None = None


class StartGate:
    """Lets tasks begin one group after the other. The first task of a group writes the records of all its members."""

    def __init__(self, bridge: Bridge) -> None:
        self._bridge = bridge
        self._expected: set[ClaimKey] = set()
        """The claims whose tasks are on their way into the pool, or wait here."""
        self._announced = b"", 0
        """The session that has last announced its records, and the hour in which it did."""
        self._clock = bridge.app._real_clock
        self._lock = Lock()
        self._waiting: dict[ClaimKey, _Start] = {}
        self._group_limit = 1
        self._last_size = 1
        self._opened_at = FAR_PAST
        self._had_backlog = False

    def room(self) -> int:
        """Return how many more jobs the pool could begin soon."""
        is_idle = not self._expected and self._clock.steady() - self._opened_at > BEGINS_WITHIN_SECONDS * SECOND
        return GROUPS_AHEAD * (1 if is_idle else self._group_limit) - len(self._expected)

    def expect(self, key: ClaimKey, session_id: bytes) -> None:
        """Note a new claim. `enter` or `forget` must follow."""
        self._expected.add(key)
        announcement = session_id, self._clock.steady() // HOUR
        if announcement != self._announced:
            self._announced = announcement
            announce_records(self._bridge, session_id)

    def forget(self, key: ClaimKey) -> None:
        self._expected.discard(key)

    def enter(self, key: ClaimKey, *, needs_record: bool) -> bool:
        """Wait for this task's turn, and return whether it may begin. It may not if the worker has lost its job.

        Raises StoreError.
        """
        start = self._waiting[key] = _Start(key, needs_record)
        try:
            with self._lock:
                if start.may_begin is None:
                    self._open_for_group(start)
            return bool(start.may_begin)
        finally:
            self._waiting.pop(key, None)
            self.forget(key)

    def _open_for_group(self, first: _Start) -> None:
        self._adapt_group_limit()
        others = (each for each in self._waiting.copy().values() if each is not first and each.may_begin is None)
        group = [first, *islice(others, self._group_limit - 1)]
        claims = [each.key for each in group if each.needs_record]
        recorded = record_starts(self._bridge, claims) if claims else ()
        for each in group:
            each.may_begin = not each.needs_record or each.key in recorded
        self._last_size = len(group)
        self._had_backlog = len(self._expected) > len(group)
        self._opened_at = self._clock.steady()

    def _adapt_group_limit(self) -> None:
        """Size the next group by how long the previous one has kept the processor."""
        took_us = max(1, self._clock.steady() - self._opened_at)
        fitting = self._last_size * GROUP_US // took_us
        if not self._had_backlog and took_us < BEGINS_WITHIN_SECONDS * SECOND:  # The time was spent waiting for a job.
            fitting = max(fitting, self._group_limit)
        self._group_limit = max(1, min(fitting, 2 * self._group_limit, MAX_GROUP))
