"""Track whether the store is reachable.

`Connectivity` reports when a worker loses and regains the store, once for all its connections. It distinguishes an
unreachable store from a lost reply. `ReconnectWindow` limits how long code outside of workers waits for the database
server to come back.
"""

from __future__ import annotations

from contextvars import ContextVar
from threading import Lock

from relet.errors import Contended, OutcomeUnknown, StoreUnavailable
from relet.job.textsafe import describe
from relet.runtime.clock import SECOND, Clock
from relet.runtime.events import Emitter

RECONNECT_WINDOW_US = 5 * SECOND
"""How long calls wait for a server that is restarting or failing over."""

RETRY_US = 6 * SECOND
"""The longest pause before a failed store call is retried.

Two failures that are at most this far apart are counted as one period of unavailability.
"""
MAX_OUTAGE_PERIODS = 100
"""The most periods of store downtime that are kept in memory.

A limit is needed because the list is emptied only when it is read, and some processes never read it.
"""

_FAIL_FAST: ContextVar[bool] = ContextVar("relet_prompt", default=False)


def fail_fast_in_this_thread() -> None:
    """Make this thread's calls fail at once when the server is unreachable.

    Worker threads use this, because a worker must give up its lease in time.
    """
    _FAIL_FAST.set(True)


class ReconnectWindow:
    """The time for which calls wait for a server that has just become unreachable.

    All connections of an app share one window, so the app waits only once. After the window has passed, calls fail at
    once until the server returns. There is no wait for a server that was never reached, because a wrong URL is more
    likely.
    """

    def __init__(self, clock: Clock, max_wait_us: int = RECONNECT_WINDOW_US) -> None:
        self._clock = clock
        self._max_wait_us = max_wait_us
        self._since: int | None = None
        self._was_reached = False

    def end(self) -> None:
        """Record that the server has answered, which resets the window."""
        self._was_reached = True
        self._since = None

    def left_us(self) -> int:
        """Return how much longer to wait for the unreachable server. The first call starts the window."""
        if not self._was_reached or _FAIL_FAST.get():
            return 0
        now = self._clock.steady()
        since = self._since = now if self._since is None else self._since
        return since + self._max_wait_us - now


class Connectivity:
    """Emits events when the store becomes unreachable and when it is back. Thread-safe.

    Callers report each failed and each successful store call to this object.
    """

    def __init__(self, clock: Clock, emit: Emitter) -> None:
        self._clock = clock
        self._emit = emit
        self._lock = Lock()
        self._last_emitted: dict[str, tuple[int, int]] = {}
        """For each event name, the time of its last emission and the number of failures suppressed since then."""
        self.failure_count = 0
        """The number of failed store calls so far.

        Callers read it before a store call and pass it to `record_success`, which can then detect failures in between.
        """
        self._unreachable_since: int | None = None
        """The time at which the current outage was first reported, or None if no outage has been reported."""
        self._outage_periods: list[tuple[int, int]] = []
        """The periods without writes that have begun or grown since `take_outages` was last called."""
        self._latest_period: tuple[int, int] | None = None
        """The most recent period without writes. It outlives `take_outages`, because the outage may still go on."""

    def record_failure(self, error: BaseException, called_at: int | None = None) -> bool:
        """Record that a store call failed, and emit an event about it, at most once per second for each kind of event.

        Returns True if the error means that the store was unavailable. Any other error is left to the caller to handle.

        Callers that poll continuously pass `called_at`, the time at which the call began. The time since then is
        recorded as downtime.
        """
        if not isinstance(error, StoreUnavailable | Contended | OutcomeUnknown):
            return False
        if called_at is not None:
            self.record_outage(called_at, self._clock.steady())
        event = "store.unknown" if isinstance(error, OutcomeUnknown) else "store.unavailable"
        with self._lock:
            self.failure_count += 1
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
        """Return the periods without writes that are new since the last call, as (since, until) pairs.

        A period that has grown since the last call is returned again, from its original start.
        """
        with self._lock:
            periods, self._outage_periods = self._outage_periods, []
        return periods

    def record_success(self, failures_before: int) -> None:
        """Record that a store call succeeded, and report that the store is back if it was unreachable.

        `failures_before` is the value of `failure_count` when the call began. If another call has failed since then,
        nothing is reported, because that failure may be the newer news. The method is cheap while the store is
        reachable.
        """
        if self._unreachable_since is not None and failures_before == self.failure_count:
            self._report_recovery()

    def _report_recovery(self) -> None:
        """Emit `store.back`. If several threads notice the recovery, only the first one emits it."""
        with self._lock:
            since, self._unreachable_since = self._unreachable_since, None
        if since is not None:
            self._emit("store.back", after=f"{(self._clock.steady() - since) / SECOND:.1f}s")
