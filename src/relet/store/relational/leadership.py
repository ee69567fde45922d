"""Store methods for active/standby groups, in which only one worker at a time claims jobs.

The active role is called the group's "seat".
"""

from __future__ import annotations

from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.port.values import Seat


class LeadershipMethods(StoreMethods):
    """Store methods that decide which of several standby workers is the active one."""

    def seat(self, name: str) -> Seat:
        """Return which worker is active in the named active/standby group, and which one is chosen to follow it."""
        rows = self._read_rows("seat_get", seat=name)
        if not rows:
            return Seat()
        term, since, holder, worker, rank, lapsed, heir, best = rows[0]
        return Seat(term, since, holder, worker, rank, bool(lapsed), heir, best)

    @retry_transient
    def take_seat(self, name: str, session_id: bytes) -> bool:
        """Make this worker the active one in its active/standby group, so that it may claim jobs from now on.

        Returns False if another worker is active, or has been chosen to become active next. A worker on standby cannot
        claim jobs, but can still save the outcomes of jobs that it is running.
        """
        with self._db.write() as tx:
            tx.run("seat_make", seat=name)
            tx.all("seat_lock", seat=name)
            taken = tx.run("seat_activate_session", seat=name, session_id=session_id) > 0
            if taken:
                tx.run("seat_take", seat=name, session_id=session_id)
            return taken

    @retry_transient
    def leave_seat(self, name: str, session_id: bytes) -> None:
        """Make this worker give up the active role in its active/standby group.

        It finishes its running jobs, but claims no more. Even a claim request that it has already sent gets no jobs.
        """
        with self._db.write() as tx:
            tx.all("seat_lock", seat=name)
            tx.all("reclaim_lock_session", session_id=session_id)
            tx.run("seat_deactivate_session", seat=name, session_id=session_id)
            tx.run("seat_leave", seat=name, session_id=session_id)

    @retry_transient
    def promise_seat(self, name: str, session_id: bytes) -> bool:
        """Request that the active worker of the failover group `name` hands over to this standby worker.

        Returns False if this worker is not alive, is shutting down, or is already active.
        """
        with self._db.write() as tx:
            tx.run("seat_make", seat=name)
            return tx.run("seat_set_successor", seat=name, session_id=session_id) > 0
