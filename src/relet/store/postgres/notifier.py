"""Wake an idle worker with LISTEN/NOTIFY, on the connection that it uses to claim jobs or on `listen_url`."""

from __future__ import annotations

import socket
from collections.abc import Collection

from relet.runtime.clock import FAR_PAST, MS, SECOND
from relet.store.port.values import Notification
from relet.store.postgres.db_connection import PostgresDbConnection

BUSY_US = SECOND // 20
"""How long a worker must keep finding jobs before it counts as busy. Enqueues do not notify a busy worker."""
IDLE_GAP_US = 3 * MS
"""A worker counts as idle if it has emptied its queues and then requests no jobs for this long."""
FLOOD_GAP_US = 5 * MS
"""If notifications are on average closer together than this, the worker turns them off and polls instead."""
POLLING_US = SECOND
"""How long a worker turns notifications off and polls for jobs, when notifications arrive too fast.

After that time, the worker turns them on again as soon as it is idle, to see whether they have slowed down.
"""
MAX_EMPTY_POLLS = 8
"""A worker switches from polling back to notifications as soon as this many polls in a row find no job."""


class PostgresNotifier:
    """The PostgreSQL implementation of `Notifier`, which wakes an idle worker when new jobs may be ready.

    Losing the connection also wakes the worker, so that its next store call detects the loss.
    """

    def __init__(self, db: PostgresDbConnection) -> None:
        self._db = db
        self._idle_sockets = socket.socketpair()  # A pipe would not do, because Windows can wait only for sockets.

    def fileno(self) -> int:
        wire = self._db.listening_wire
        return self._idle_sockets[0].fileno() if wire is None else wire.connection.fileno()

    def take(self) -> Collection[Notification]:
        return self._db.take_notifications()

    def close(self) -> None:
        """Close only the placeholder sockets, on which the worker waits while the database is disconnected."""
        for end in self._idle_sockets:
            end.close()


class SleepState:
    """Decides when to mark a worker as asleep (idle) or awake (busy). An enqueue sends NOTIFY only to sleeping workers.

    A worker is marked as asleep when it finds no job to claim. It is marked as awake only after it has kept finding
    jobs for a while. Under light load each job therefore causes a notification, and under heavy load none does.

    That rule alone fails when several workers share a heavy load. Each often finds no job because another was faster,
    and so would be flooded with notifications. A worker that gets too many is therefore marked as awake for a while,
    and polls instead. So does every worker when the commits that notify begin to queue up.

    This class does no I/O.
    """

    def __init__(self) -> None:
        self._session_id = b""
        self._marked_asleep = False
        self._busy_since: int | None = None
        self._exhausted_at: int | None = None
        self._empty_polls = 0
        self._polls_until = FAR_PAST
        self._counting_since = FAR_PAST
        self._counted = 0
        self.polls_slowly = False
        """True while the worker polls because commits have queued up. All workers then poll, so each can take its time."""

    @property
    def is_awake(self) -> bool:
        """Whether the worker is marked as busy, so that enqueues do not notify it."""
        return not self._marked_asleep

    def begin_turn(self, now: int) -> None:
        """Restart the timer that measures how long the worker has been busy, if the worker has been idle.

        Once the timer reaches `BUSY_US`, the worker stops getting notifications of new jobs. Call this before each
        transaction that saves results or claims jobs.
        """
        if self._exhausted_at is not None and now - self._exhausted_at >= IDLE_GAP_US:
            self._busy_since = None

    def record_notifications(self, total: int, now: int) -> None:
        """Switch the worker to polling if notifications arrive too often. `total` is their number so far."""
        counted_us = now - self._counting_since
        if counted_us >= BUSY_US:
            if (total - self._counted) * FLOOD_GAP_US > counted_us:
                self._polls_until = now + POLLING_US
            self._counted = total
            self._counting_since = now

    def record_queued_commits(self, now: int) -> None:
        """Switch the worker to polling, because some transactions are committing jobs without a notification."""
        self._polls_until = now + POLLING_US
        self._empty_polls = 0
        self.polls_slowly = True

    def record_claim(self, session_id: bytes, claimed: int, now: int, *, exhausted: bool = False) -> bool | None:
        """Decide, after a worker has polled for jobs, whether it should be sent a NOTIFY for new ones.

        Returns True to turn notifications on (the worker is idle), False to turn them off (it is busy), or None for no
        change.

        - `claimed`: the number of jobs that the poll returned.
        - `exhausted`: the poll returned fewer jobs than the worker asked for.
        - `now`: the time on any monotonic clock.
        """
        self._exhausted_at = now if exhausted else None
        if session_id != self._session_id:
            self._session_id = session_id
            self._marked_asleep = False
        self._empty_polls = 0 if claimed else self._empty_polls + 1
        if now < self._polls_until and self._empty_polls < MAX_EMPTY_POLLS:
            return self._mark(asleep=False)
        self._polls_until = FAR_PAST
        self.polls_slowly = False
        if not claimed:
            self._busy_since = None
            return self._mark(asleep=True)
        if self._busy_since is None:
            self._busy_since = now
        return self._mark(asleep=False) if now - self._busy_since > BUSY_US else None

    def record_hand_over(self) -> None:
        """Note that the worker is marked as awake, because it cannot take jobs for now."""
        self._marked_asleep = False

    def _mark(self, *, asleep: bool) -> bool | None:
        changed = asleep != self._marked_asleep
        self._marked_asleep = asleep
        return asleep if changed else None
