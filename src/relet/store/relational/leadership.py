"""The SQL implementation of active/standby groups, in which only one worker at a time claims jobs.

The active role is called the group's "seat". `relet.store.port.leadership` documents each method.
"""

from __future__ import annotations

from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.port.leadership import Seat


class LeadershipMethods(StoreMethods):
    """The SQL implementation of `relet.store.port.leadership.LeadershipPort`."""

    def seat(self, name: str) -> Seat:
        rows = self._read_rows("seat_get", seat=name)
        if not rows:
            return Seat()
        term, since, holder, worker, rank, lapsed, heir, best = rows[0]
        return Seat(term, since, holder, worker, rank, bool(lapsed), heir, best)

    @retry_transient
    def take_seat(self, name: str, session_id: bytes) -> bool:
        with self._db.write() as tx:
            tx.run("seat_make", seat=name)
            tx.all("seat_lock", seat=name)
            taken = tx.run("seat_activate_session", seat=name, session_id=session_id) > 0
            if taken:
                tx.run("seat_take", seat=name, session_id=session_id)
            return taken

    @retry_transient
    def leave_seat(self, name: str, session_id: bytes) -> None:
        with self._db.write() as tx:
            tx.all("seat_lock", seat=name)
            tx.all("reclaim_lock_session", session_id=session_id)
            tx.run("seat_deactivate_session", seat=name, session_id=session_id)
            tx.run("seat_leave", seat=name, session_id=session_id)

    @retry_transient
    def promise_seat(self, name: str, session_id: bytes) -> bool:
        with self._db.write() as tx:
            tx.run("seat_make", seat=name)
            return tx.run("seat_set_successor", seat=name, session_id=session_id) > 0
