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
"""Maintenance work that will be due within this time is already reported as pending, so that it can start on time."""
LATE_US = 100 * MS
"""The time by which the check for pending work may be overdue before the heartbeat thread stops relying on it.

The heartbeat thread then polls the store itself for commands to this worker.
"""
IDLE_AFTER_US = 30 * SECOND
DEPTH_US = 5 * SECOND
"""The interval at which one of the workers records the queue depths and evaluates health."""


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
        """`progress` returns a value that changes whenever a job finishes on this worker.

        `tasks` names the tasks whose inbox rows this worker can enqueue.
        """
        self.every_us = min(poll_us, IDLE_US)
        self.pending: frozenset[PendingWork] = frozenset(PendingWork)
        """The kinds of work that the last check found."""
        self.skip_polls_until = FAR_PAST
        """The time until which the heartbeat thread can skip polling the store for commands to this worker.

        `PendingCheck` also detects those commands. It found none in its last run, and runs again by this time.
        """
        self._session = session
        self._tasks = tasks
        self._clock = clock
        self._progress = progress
        self._seen = progress()
        self._busy_at = clock.steady()

    def run(self, store: Store) -> int | None:
        session_id = self._session()
        # Report the queue depths as due `IDLE_US` early, because this result may be that old when it is used.
        self.pending = store.pending_work(SOON_US, DEPTH_US - IDLE_US, session_id, list(self._tasks))
        now = self._clock.steady()
        progress = self._progress()
        if session_id is not None and PendingWork.SESSION_CHANGED not in self.pending:
            self.skip_polls_until = now + IDLE_US + LATE_US
        if progress != self._seen or PendingWork.DUE in self.pending:
            self._seen = progress
            self._busy_at = now
        return min(self.every_us, BUSY_US if now - self._busy_at < IDLE_AFTER_US else IDLE_US)
