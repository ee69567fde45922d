"""Check in one SQL statement which background work is needed, such as making delayed jobs ready.

This keeps the number of queries from an idle worker low.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from relet.runtime.clock import FAR_PAST, MS, SECOND, Clock
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store

BUSY_US = 250 * MS
BUSY_WITH_FLOWS_US = 100 * MS
"""A worker that has flows looks more often, because an event that was emitted in a transaction waits for it."""
IDLE_US = SECOND
"""How often an idle worker polls. It is not notified of delayed jobs, so they may start late by up to this time."""
SOON_US = BUSY_US + IDLE_US
"""Work that will be due within this time is already reported as pending, so that it can start on time."""
LATE_US = 100 * MS
"""How late this poll may be before the heartbeat thread checks for operator commands, such as "stop", by itself."""
IDLE_AFTER_US = 30 * SECOND
DEPTH_US = 5 * SECOND
"""The interval at which one of the workers records the queue depths and evaluates health."""

WATCHERS = 3
"""How many workers of a group of identical ones (same tasks, queues and version) poll for maintenance at full speed.

Any further workers are "in reserve", and poll less often. The newest workers are the ones that poll at full speed,
because after a restart the older ones may still be registered although they are dead.
"""
RESERVE_SLOWDOWN = 4
"""The factor by which a worker lengthens its maintenance polling interval when enough other workers are polling."""
COUNT_PEERS_US = 6 * SECOND
_TIME_CRITICAL = frozenset((PendingWork.DUE, PendingWork.SCHEDULES, PendingWork.WEBHOOKS, PendingWork.DEPTH))
"""The kinds of work that must happen on time.

While such work is pending, a worker polls at its full rate. Otherwise it may poll less often and rely on other workers.
"""


class PendingCheck:
    """Polls the store for operator commands and for background work.

    A maintenance task sleeps until this poll finds the kind of work that the task names in `runs_when`.
    """

    name = "check pending work"

    def __init__(
        self,
        poll_us: int,
        clock: Clock,
        progress: Callable[[], object],
        session: Callable[[], bytes | None] = lambda: None,
        tasks: Iterable[str] = (),
        *,
        has_flows: bool = False,
    ) -> None:
        """Set up the poll. The return value of `progress` changes whenever the worker finishes a job.

        The poll also looks for requests in the table `inbox` that are for the worker's `tasks`.
        """
        self.every_us = min(poll_us, IDLE_US)
        self.pending: frozenset[PendingWork] = frozenset(PendingWork)
        """The kinds of work that were pending at the last poll."""
        self.skip_polls_until = FAR_PAST
        """The time until which the heartbeat thread need not poll for operator commands, such as "stop".

        This avoids duplicate queries, because `PendingCheck` looks for those commands too. Each check that finds no
        command extends the time.
        """
        self._busy_us = BUSY_WITH_FLOWS_US if has_flows else BUSY_US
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
            # This worker polls rarely, because enough other workers already poll for maintenance work.
            # It looks further ahead, to cover the longer time until its next poll.
            # It records queue lengths only if the last sample is overdue.
            soon_us, depth_us = BUSY_US + RESERVE_SLOWDOWN * IDLE_US, DEPTH_US + 2 * IDLE_US
        else:
            # Queue depths are sampled during polls, so take a sample now if it would be overdue by the next poll.
            soon_us, depth_us = SOON_US, DEPTH_US - IDLE_US
        self.pending = store.pending_work(soon_us, depth_us, session_id, list(self._tasks))
        now = self._clock.steady()
        progress = self._progress()
        if session_id is not None and PendingWork.SESSION_CHANGED not in self.pending:
            self.skip_polls_until = now + IDLE_US + LATE_US
        if self._in_reserve:
            # Enough other workers are doing background work, so leave the slow searches and deletions to them.
            self.pending -= {PendingWork.ENDS, PendingWork.READY}
            return self.every_us if self.pending & _TIME_CRITICAL else RESERVE_SLOWDOWN * self.every_us
        if progress != self._seen or PendingWork.DUE in self.pending:
            self._seen = progress
            self._busy_at = now
        return min(self.every_us, self._busy_us if now - self._busy_at < IDLE_AFTER_US else IDLE_US)
