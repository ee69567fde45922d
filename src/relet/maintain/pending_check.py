"""The maintenance task that checks, in one SQL statement, which other maintenance tasks have work to do.

This keeps the number of queries from an idle worker low.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from relet.runtime.clock import FAR_PAST, MS, SECOND, Clock
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store

BUSY_US = 250 * MS
IDLE_US = SECOND
"""The interval between checks for maintenance work while the worker is idle.

Workers are not notified of delayed jobs, so such a job may start late by up to this interval.
"""
SOON_US = BUSY_US + IDLE_US
"""How far ahead the check for maintenance work looks.

Work that will be due within this time is already reported as pending, so that it can start on time.
"""
LATE_US = 100 * MS
"""How overdue the check for maintenance work may be before the heartbeat thread stops relying on it.

That check also detects commands to this worker, such as a request to stop. If it is late, the heartbeat thread polls
for commands itself.
"""
IDLE_AFTER_US = 30 * SECOND
DEPTH_US = 5 * SECOND
"""The interval at which one of the workers records the queue depths and evaluates health."""

WATCHERS = 3
"""How many of a set of identical workers poll for maintenance work at the full rate.

The others poll less often, and are said to be "in reserve". The newest workers poll at the full rate. A restarted
worker therefore never leaves the polling to its dead predecessors.
"""
RESERVE_SLOWDOWN = 4
"""How many times less often a worker polls for maintenance work if enough other workers poll at the full rate."""
COUNT_PEERS_US = 6 * SECOND
_TIME_CRITICAL = frozenset((PendingWork.DUE, PendingWork.SCHEDULES, PendingWork.WEBHOOKS, PendingWork.DEPTH))
"""The kinds of maintenance work that are urgent.

A worker polls less often if enough other workers are polling. While urgent work is pending, it returns to the normal
rate of an idle worker.
"""


class PendingCheck:
    """Finds out which kinds of maintenance work are pending.

    A maintenance task that names a kind of work in its `runs_when` attribute sleeps until this check finds such work.
    """

    name = "check pending work"

    def __init__(
        self,
        poll_us: int,
        clock: Clock,
        progress: Callable[[], object],
        session: Callable[[], bytes | None] = lambda: None,
        tasks: Iterable[str] = (),
    ) -> None:
        """Set up the check for pending maintenance work.

        `progress` returns a value that changes whenever a job finishes on this worker, which shows that the worker is
        busy. SQL clients can request jobs by inserting rows, and `tasks` names the tasks for which this worker handles
        such requests.
        """
        self.every_us = min(poll_us, IDLE_US)
        self.pending: frozenset[PendingWork] = frozenset(PendingWork)
        """The kinds of work that the last check found."""
        self.skip_polls_until = FAR_PAST
        """The time until which the heartbeat thread need not poll the store for commands to this worker.

        This check also detects such commands, and moves the time forward whenever it finds none.
        """
        self._session = session
        self._tasks = tasks
        self._clock = clock
        self._progress = progress
        self._seen = progress()
        self._busy_at = clock.steady()
        self._in_reserve = False
        self._count_peers_at = FAR_PAST

    def run(self, store: Store) -> int | None:
        session_id = self._session()
        if session_id is not None and self._clock.steady() >= self._count_peers_at:
            self._in_reserve = store.newer_peers(session_id, WATCHERS) >= WATCHERS
            self._count_peers_at = self._clock.steady() + COUNT_PEERS_US
        if self._in_reserve:
            # Enough other workers poll at the full rate, so this one polls rarely. It must therefore look further
            # ahead. It records the queue depths only if the others are late in doing so.
            soon_us, depth_us = BUSY_US + RESERVE_SLOWDOWN * IDLE_US, DEPTH_US + 2 * IDLE_US
        else:
            # Treat recording the queue depths as due `IDLE_US` early, because that much time may pass before the next
            # check.
            soon_us, depth_us = SOON_US, DEPTH_US - IDLE_US
        self.pending = store.pending_work(soon_us, depth_us, session_id, list(self._tasks))
        now = self._clock.steady()
        progress = self._progress()
        if session_id is not None and PendingWork.SESSION_CHANGED not in self.pending:
            self.skip_polls_until = now + IDLE_US + LATE_US
        if self._in_reserve:
            # Deleting old jobs takes many statements and is not urgent, so leave it to the other workers.
            self.pending -= {PendingWork.ENDS}
            return self.every_us if self.pending & _TIME_CRITICAL else RESERVE_SLOWDOWN * self.every_us
        if progress != self._seen or PendingWork.DUE in self.pending:
            self._seen = progress
            self._busy_at = now
        return min(self.every_us, BUSY_US if now - self._busy_at < IDLE_AFTER_US else IDLE_US)
