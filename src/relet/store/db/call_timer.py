"""Count the waits of an application's call from the start of that call.

Each wait has a usual limit, such as 5 s for a lock on PostgreSQL. The code that waits asks the current `CallTimer` how
much of that limit is left. Outside of such a call, as in a worker's own loops, all of it is left.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Literal

from relet.runtime.clock import FAR_FUTURE, MS, SECOND, SystemClock

CallKind = Literal["read", "write", "enqueue", "blocked enqueue"]
"""Each kind of call has its own share of connections and threads, so that blocked calls cannot use up all of them."""

LOCK_TIMEOUT_US = 5 * SECOND
"""How long a statement waits for a lock on PostgreSQL."""
REPLY_TIMEOUT_US = 15 * SECOND
"""How long the client waits for PostgreSQL's reply to one statement."""
WRITE_LOCK_TIMEOUT_US = 30 * SECOND
"""How long a transaction waits for SQLite's write lock before it raises Contended."""
UNIQUE_KEY_WAIT_US = 100 * MS
"""How long an enqueue waits for a unique key on PostgreSQL before it lets other enqueues go first."""

steady = SystemClock().steady
"""Return the monotonic time. Waits take real time even if the app has a manual clock."""


class CallTimer:
    """The time that one call has left. It is the current timer inside its `with` block."""

    __slots__ = ("_outer", "began_at", "ends_at", "lock_wait_us", "queued_us")

    def __init__(self, began_at: int, timeout_us: int = 0) -> None:
        self.began_at = began_at
        self.ends_at = began_at + timeout_us if timeout_us else FAR_FUTURE
        """The time at which the setting `call_timeout` ends every wait."""
        self.queued_us = 0
        """The time that the call has lost behind stalled calls."""
        self.lock_wait_us: int | None = None
        """A shorter wait for PostgreSQL's locks, set by a caller that does its own retries."""

    def left_us(self, limit_us: int = FAR_FUTURE) -> int:
        """Return how long a wait may take that begins now, and whose usual limit is `limit_us`."""
        return max(0, min(limit_us - self.queued_us, self.ends_at - steady()))

    def copy(self) -> CallTimer:
        """Return a timer with the same limits, for another thread that works for this call."""
        timer = CallTimer(self.began_at)
        timer.ends_at = self.ends_at
        timer.queued_us = self.queued_us
        return timer

    def __enter__(self) -> None:
        self._outer = _CURRENT.set(self)

    def __exit__(self, *_error: object) -> None:
        _CURRENT.reset(self._outer)


_NO_CALL = CallTimer(0)
_CURRENT = ContextVar("relet_call_timer", default=_NO_CALL)
current_timer = _CURRENT.get

AWAITED_SINCE = ContextVar("relet_awaited_since", default=0)
"""The time at which a coroutine asked for the helper thread that now makes its call, or 0."""


def start_timer(timeout_us: int) -> CallTimer:
    """Return the timer for a new call. It includes the time for which a coroutine has waited for this thread."""
    if awaited_since := AWAITED_SINCE.get():
        AWAITED_SINCE.set(0)
    return CallTimer(awaited_since or steady(), timeout_us)


def brief_lock_waits() -> CallTimer:
    """Return a timer under which a wait for one of PostgreSQL's locks soon raises Contended.

    Use it for background work that an application's open transaction can block, and that is tried again anyway.
    """
    timer = CallTimer(steady())
    timer.ends_at = current_timer().ends_at
    timer.lock_wait_us = UNIQUE_KEY_WAIT_US
    return timer
