"""Wake an idle worker with LISTEN/NOTIFY, on the connection that it uses to claim jobs or on `listen_url`."""

from __future__ import annotations

import socket

from relet.runtime.clock import MS, SECOND
from relet.store.postgres.db_connection import PostgresDbConnection

BUSY_US = SECOND // 20
"""How long a worker must keep finding jobs before it counts as busy. Enqueues do not notify a busy worker."""
IDLE_GAP_US = 3 * MS
"""A worker counts as idle if it has emptied its queues and then requests no jobs for this long."""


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

    def take(self) -> bool:
        return self._db.take_notified()

    def close(self) -> None:
        """Close the placeholder socket that `fileno` returns while the database is disconnected.

        The database connection itself stays open.
        """
        for end in self._idle_sockets:
            end.close()


class SleepState:
    """Decides when to mark a worker as asleep (idle) or awake (busy). An enqueue sends NOTIFY only to sleeping workers.

    A worker is marked as asleep when it finds no job to claim. It is marked as awake only after it has kept finding
    jobs for a while. Under light load each job therefore causes a notification, and under heavy load none does. This
    class does no I/O.
    """

    def __init__(self) -> None:
        self._session_id = b""
        self._marked_asleep = False
        self._busy_since: int | None = None
        self._exhausted_at: int | None = None

    @property
    def is_awake(self) -> bool:
        """Whether the worker is marked as busy, so that enqueues do not notify it."""
        return not self._marked_asleep

    def begin_turn(self, now: int) -> None:
        """Record that the worker calls the store again, in order to notice whether it was idle in between."""
        if self._exhausted_at is not None and now - self._exhausted_at >= IDLE_GAP_US:
            self._busy_since = None

    def record_claim(self, session_id: bytes, claimed: int, now: int, *, exhausted: bool = False) -> bool | None:
        """Record how many jobs a worker has just claimed, and return whether it should now be notified of new jobs.

        Returns True to mark the worker as asleep, which turns notifications on, False to mark it as awake, and None for
        no change. `now` is a reading of any monotonic clock. `exhausted` means that the worker got fewer jobs than it
        asked for.
        """
        self._exhausted_at = now if exhausted else None
        if session_id != self._session_id:
            self._session_id = session_id
            self._marked_asleep = False
        if not claimed:
            self._busy_since = None
            changed = not self._marked_asleep
            self._marked_asleep = True
            return True if changed else None
        if self._busy_since is None:
            self._busy_since = now
        if self._marked_asleep and now - self._busy_since > BUSY_US:
            self._marked_asleep = False
            return False
        return None
