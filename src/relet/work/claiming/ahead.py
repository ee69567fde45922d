"""Claim a few more jobs than there are slots, so that a slot in a backlog of quick jobs need not wait for a turn.

Only an adapter turns this on, and only if all its tasks may be repeated, because a worker's death interrupts the jobs
that wait here too. A job that cannot start soon goes back to its queue, together with all the jobs behind it.

This module does no I/O. `take` is called from the threads in which runs end.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from threading import Lock

from relet.job.job import Claim, Flag
from relet.job.settlement import Settle
from relet.runtime.clock import FAR_FUTURE, FAR_PAST, MS

HORIZON_US = 10 * MS
"""When a turn returns, about as many jobs should wait as end within this time."""
MAX_WAIT_US = 50 * MS
"""The longest wait for a slot. A job does not start after that, so a revoke or a pause cannot be missed for longer."""
QUICK_US = MAX_WAIT_US // 2
MIN_STREAK = 10
"""A worker claims ahead only after this many quick runs in a row, so that it seldom has to give jobs back."""
_LIMITED = int(Flag.GATED | Flag.COUNTED)


class ClaimsAhead:
    """The claimed jobs that wait for a slot, in the order of their claims."""

    def __init__(self, limit: Callable[[], int]) -> None:
        """`limit` returns how many jobs may wait. While it returns 0, none of them starts."""
        self._limit = limit
        self.session_id = b""
        """The session that has claimed the waiting jobs."""
        self._waiting: deque[tuple[int, Claim]] = deque()
        """Each claim, with the time by which it must start."""
        self._lock = Lock()
        self._ends: deque[int] = deque()
        self._streak = 0
        self._turn_us = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def record_ends(self, settles: Sequence[Settle], now: int) -> None:
        """Learn from finished runs how fast the slots become free."""
        for one in settles:
            is_quick = one.started and one.ran is not None and one.ran[3] < QUICK_US
            self._streak = self._streak + 1 if is_quick and _may_wait(one) else 0
            self._ends.append(now)
        self._forget_old_ends(now)

    def record_turn(self, took_us: int) -> None:
        """Learn how long a turn takes, because it must also replace the jobs that end meanwhile."""
        self._turn_us = min(took_us, HORIZON_US)

    def _forget_old_ends(self, now: int) -> None:
        while self._ends and self._ends[0] <= now - HORIZON_US - self._turn_us:
            self._ends.popleft()

    def room(self, now: int) -> int:
        """Return how many jobs the worker should hold beyond its slots."""
        self._forget_old_ends(now)
        return min(len(self._ends), self._limit()) if self._streak >= MIN_STREAK else 0

    def add(self, session_id: bytes, claims: Sequence[Claim], now: int) -> None:
        """Let these claims wait. One that may not wait is overdue at once."""
        with self._lock:
            self.session_id = session_id
            self._waiting.extend((now + MAX_WAIT_US if _may_wait(each) else FAR_PAST, each) for each in claims)

    def take(self, now: int) -> Claim | None:
        """Return the claim that should start in a free slot, if there is one."""
        with self._lock:
            may_start = self._waiting and now < self._waiting[0][0] and self._limit()
            return self._waiting.popleft()[1] if may_start else None

    def claims(self) -> list[Claim]:
        """Return the waiting claims, and leave them waiting."""
        with self._lock:
            return [claim for _, claim in self._waiting]

    def overdue_at(self) -> int:
        """Return when the waiting jobs must go back to their queues."""
        with self._lock:
            return min((start_by for start_by, _ in self._waiting), default=FAR_FUTURE)

    def take_back(self) -> list[Claim]:
        """Return all waiting claims, the newest first, because each released job goes to the front of its queue."""
        with self._lock:
            claims = [claim for _, claim in reversed(self._waiting)]
            self._waiting.clear()
        return claims


def _may_wait(job: Claim | Settle) -> bool:
    """Return False if a limit counts the job's claim as its start, or if a worker has died while it held the job."""
    return not (job.flags & _LIMITED or job.counters.suspicions)
