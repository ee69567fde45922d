"""Track whether the store is reachable.

- `Connectivity` reports when a worker loses the store and when it is back. All connections of the worker share it, so
  that each outage is reported once. A lost reply is reported as a separate event.
- `ReconnectWindow` limits how long code outside of workers waits for the database server to come back.
"""

from __future__ import annotations

from contextvars import ContextVar
from threading import Lock

from relet.errors import Contended, OutcomeUnknown, StoreUnavailable
from relet.formats.textsafe import describe
from relet.runtime.clock import SECOND, Clock
from relet.runtime.events import Emitter

RECONNECT_WINDOW_US = 5 * SECOND
"""How long calls wait for a server that is restarting or failing over."""

RECONNECT_US = 10 * SECOND
"""The time that a worker may need to renew its lease after an outage."""

RETRY_US = 6 * SECOND
"""The longest pause before a failed store call is retried.

Two failures that are at most this far apart are counted as one period of unavailability.
"""
MAX_OUTAGE_PERIODS = 100
"""The most outages that are kept in memory. Only reading the list empties it, and some processes never read it."""

_FAIL_FAST: ContextVar[bool] = ContextVar("relet_prompt", default=False)
IS_WORKER_THREAD: ContextVar[bool] = ContextVar("relet_worker_thread", default=False)


def fail_fast_in_this_thread() -> None:
    """Make this thread's database calls fail at once if the server is unreachable, instead of waiting for it.

    A worker's threads use this, because the worker must not be stuck in a call when its lease runs out.
    """
    _FAIL_FAST.set(True)


def mark_worker_thread() -> None:
    """Mark this thread as one of a worker's own, whose calls fail fast and go first at the limit of connections."""
    _FAIL_FAST.set(True)
    IS_WORKER_THREAD.set(True)


class ReconnectWindow:
    """A countdown that limits how long database calls wait for an unreachable server to come back.

    All connections of an app share one countdown. When it runs out, calls fail at once until the server is back. If the
    server has never been reached, calls do not wait at all, because the URL is probably wrong.
    """

    def __init__(self, clock: Clock, max_wait_us: int = RECONNECT_WINDOW_US) -> None:
        self._clock = clock
        self.max_wait_us = max_wait_us
        self._since: int | None = None
        self._was_reached = False

    def end(self) -> None:
        """Record that the database server is reachable, so that the next outage gets the full waiting time again."""
        self._was_reached = True
        self._since = None

    def left_us(self) -> int:
        """Return how much longer to wait for the unreachable server. The first call starts the countdown."""
        if not self._was_reached or _FAIL_FAST.get():
            return 0
        now = self._clock.steady()
        since = self._since = now if self._since is None else self._since
        return since + self.max_wait_us - now


class Connectivity:
    """Emits events when the store becomes unreachable and when it is back. Thread-safe.

    Callers report each failed and each successful store call to this object.
    """

    def __init__(self, clock: Clock, emit: Emitter) -> None:
        self._clock = clock
        self._emit = emit
        self._lock = Lock()
        self._last_emitted: dict[str, tuple[int, int]] = {}
        """For each event name, when it was last emitted and the number of unreported failures since then."""
        self.failure_count = 0
        """The number of failed store calls so far. Read it before a store call, and pass it to `record_success`."""
        self._unreachable_since: int | None = None
        """The time at which the current outage was first reported, or None if no outage has been reported."""
        self._was_contended = False
        """Whether the latest failure was a wait for a lock."""
        self._outage_periods: list[tuple[int, int]] = []
        """The periods of database downtime that have begun or grown since `take_outages` was last called."""
        self._latest_period: tuple[int, int] | None = None
        """The start and end times of the most recent database outage.

        They are kept even after `take_outages()` has returned this outage, because another failure may still extend it.
        """

    def record_failure(self, error: BaseException, called_at: int | None = None) -> bool:
        """Record a failed store call, and return True if `error` means that the store was unavailable.

        Such a failure emits an event, at most once per second for each event name. For any other error this returns
        False, and the caller must handle the error.

        If `called_at` is given, the time from then until now is recorded as downtime. Polling loops pass the time at
        which the failed call began.
        """
        if not isinstance(error, StoreUnavailable | Contended | OutcomeUnknown):
            return False
        if called_at is not None:
            self.record_outage(called_at, self._clock.steady())
        event = "store.unknown" if isinstance(error, OutcomeUnknown) else "store.unavailable"
        with self._lock:
            self.failure_count += 1
            self._was_contended = isinstance(error, Contended)
            now = self._clock.steady()
            emitted_at, suppressed = self._last_emitted.get(event, (now - SECOND, 0))
            if now - emitted_at < SECOND:
                self._last_emitted[event] = emitted_at, suppressed + 1
                return True
            self._last_emitted[event] = now, 0
            self._unreachable_since = now if self._unreachable_since is None else self._unreachable_since
        self._emit(event, error=describe(error), **({"more_failed": suppressed} if suppressed else {}))
        return True

    def record_outage(self, since: int, until: int) -> None:
        """Record a period in which the store accepted no writes. Periods that are close together are merged."""
        with self._lock:
            if self._latest_period is not None and since - self._latest_period[1] <= RETRY_US:
                since = min(since, self._latest_period[0])
                until = max(until, self._latest_period[1])
                self._outage_periods = self._outage_periods[:-1]
            self._latest_period = since, until
            self._outage_periods = [*self._outage_periods[-MAX_OUTAGE_PERIODS:], self._latest_period]

    def take_outages(self) -> list[tuple[int, int]]:
        """Return the database outages seen since the last call, as (start, end) pairs.

        An outage that continued after the last call is returned again, with the same start and a later end.
        """
        with self._lock:
            periods, self._outage_periods = self._outage_periods, []
        return periods

    def record_success(self, failures_before: int, *, may_be_locked: bool = False) -> None:
        """Record a successful store call. If the store was unreachable, report that it has recovered.

        `failures_before` is the value of `failure_count` when the call began. If the count has grown since, the store
        may be down again, so no recovery is reported. This method is cheap while the store is reachable.

        `may_be_locked` says that the call would also have succeeded on a locked SQLite file, as a read does.
        """
        if may_be_locked and self._was_contended:
            return
        if self._unreachable_since is not None and failures_before == self.failure_count:
            self._report_recovery()

    def _report_recovery(self) -> None:
        """Emit `store.back`. If several threads notice the recovery, only the first one emits it."""
        with self._lock:
            since, self._unreachable_since = self._unreachable_since, None
        if since is not None:
            self._emit("store.back", after=f"{(self._clock.steady() - since) / SECOND:.1f}s")
