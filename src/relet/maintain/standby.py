"""Elect the one active worker in an active/standby group.

The active worker claims jobs, and the others wait to take over. The code calls the active role the "seat".
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from relet.runtime.clock import MS
from relet.runtime.events import Emitter
from relet.store.port.store import Store
from relet.store.port.values import Seat

PREFERRED_WAIT_POLLS = 3
"""For how many polls a standby worker leaves a free seat to a preferred worker, which is one with a lower `rank`."""
STARTUP_WAIT_POLLS = 20
"""For how many polls a standby worker leaves a free seat alone if it has not yet seen any active worker.

A preferred worker may still be starting.
"""
PROMISE_WAIT_POLLS = 30
"""For how many polls a standby worker leaves the seat to a chosen successor that has not taken over."""


class AcquireSeat(msgspec.Struct):
    """Switch this worker between active and standby.

    This worker becomes active if no other worker is. It steps down if another worker is chosen to take over. Each check
    normally costs one database read.

    The seat has no lease of its own, and ends with the active worker's ordinary lease. When that lease expires, the
    worker stops claiming jobs and is deregistered, so a standby worker can take over.
    """

    name = "seat"
    every_us = 100 * MS

    seat: str
    rank: int
    session: Callable[[], bytes | None]
    is_leaving: Callable[[], bool]
    on_seat_change: Callable[[bytes, bool], None]
    """Called with the worker's session id and whether it is now active, when it becomes active or goes on standby."""
    emit: Emitter
    failback: bool
    """Whether this standby worker takes over from a less preferred active worker, meaning one with a higher `rank`."""
    _seated_session: bytes | None = None
    _reported_holder: bytes | None = None
    """The id of the worker that the log last named as active. It prevents logging the same failover twice."""
    _free_polls: int = 0
    """How many times in a row this standby worker has found that its failover group has no active worker."""
    _promised_polls: int = 0
    """How many polls in a row have found that the worker chosen to become active has not taken over yet."""

    def run(self, store: Store) -> int | None:
        session_id = self.session()
        if session_id is None:
            return None
        seat = store.seat(self.seat)
        leaving = self.is_leaving()
        if seat.holder == session_id:
            if leaving or seat.heir is not None:
                self._give_up_seat(store, session_id)
            else:
                self._become_active(session_id)
        elif not leaving and seat.holder is None and seat.heir in (None, session_id):
            if not self._should_wait(seat) and store.take_seat(self.seat, session_id):
                self._become_active(session_id)
        elif not leaving:
            self._stand_by(store, session_id, seat)
        return None

    def _should_wait(self, seat: Seat) -> bool:
        """Return whether to leave the free seat to a preferred worker for now.

        The wait is limited, because that worker may be stuck even though its lease is still valid.
        """
        if seat.heir is not None or not self.rank:
            return False
        self._free_polls += 1
        preferred_exists = seat.best is not None and seat.best < self.rank
        return self._free_polls <= (
            STARTUP_WAIT_POLLS if self._reported_holder is None else PREFERRED_WAIT_POLLS if preferred_exists else 0
        )

    def _become_active(self, session_id: bytes) -> None:
        """Record that this worker has changed from standby to active. Repeated calls do nothing.

        Normally this is called as soon as the store grants the active role. If the store's reply is lost, it is called
        at the next poll, which shows that this worker is already active.
        """
        if self._seated_session != session_id:
            self._seated_session = self._reported_holder = session_id
            self.on_seat_change(session_id, True)
            self.emit("seat.taken", seat=self.seat)

    def _give_up_seat(self, store: Store, session_id: bytes) -> None:
        self.on_seat_change(session_id, False)
        store.leave_seat(self.seat, session_id)
        self._seated_session = None
        self.emit("seat.left", seat=self.seat)

    def _stand_by(self, store: Store, session_id: bytes, seat: Seat) -> None:
        self._free_polls = 0
        self._promised_polls = self._promised_polls + 1 if seat.holder is None else 0
        if seat.holder not in (None, self._reported_holder):
            self._reported_holder = seat.holder
            self.emit("seat.standby", seat=self.seat, worker=seat.worker)
        wants_failback = self.failback and seat.holder is not None and seat.heir is None and self.rank < seat.rank
        if wants_failback or self._promised_polls > PROMISE_WAIT_POLLS:
            store.promise_seat(self.seat, session_id)
