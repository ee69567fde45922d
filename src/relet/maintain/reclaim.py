"""Requeue the jobs of dead workers, which are found by an expired lease or an unlocked file."""

from __future__ import annotations

from collections.abc import Callable, Mapping, MutableMapping, Sequence
from typing import NamedTuple

import msgspec

from relet.maintain.protocol import NotifyWork
from relet.runtime.clock import FAR_PAST, MS, SECOND, Clock
from relet.runtime.events import Emitter
from relet.store.connections.connectivity import RECONNECT_US
from relet.store.port.rows import SessionRow
from relet.store.port.store import Store
from relet.store.port.values import Reclaimed

MAX_RECLAIM_GAP_US = 12 * SECOND
"""A longer pause between two runs of `Reclaim` may have been an outage in which a lease of 30 seconds has expired."""
EXIT_CAUSE_WAIT_US = 50 * MS
"""The time to wait for a supervisor to report why a worker process exited, before requeuing that worker's jobs."""


class StoreContact(NamedTuple):
    """The period in which a worker has renewed its lease without a gap."""

    duration_us: int
    follows_outage: bool
    """True if the worker could not reach the store before, and False if the period began with the worker's start."""


class Reclaim(msgspec.Struct):
    """Requeue the jobs of workers whose lease has expired, and mark those workers as ended.

    During a database outage, the leases of healthy workers expire too, and their jobs should not be taken away. So a
    worker that could not renew its own lease requeues nothing until the others have had time to renew theirs.

    A new worker cannot know whether an outage has just ended. It waits in the same way, but only if an expired lease
    belongs to a worker whose jobs may still be running. So does a worker whose own lease is so long that it has missed
    no renewal, if this task has failed or was held up.
    """

    name = "reclaim"

    lease_us: int
    heartbeat_us: int
    contact: Callable[[], StoreContact | None]
    renew: Callable[[], None]
    notify_work: NotifyWork
    emit: Emitter
    clock: Clock
    is_sparing_jobs: bool = False
    """Whether the last run left jobs with an expired lease alone, because they may still be running."""
    _answered_at: int = FAR_PAST
    """When the store answered the previous run, or `FAR_PAST` if it did not."""
    _answering_since: int = FAR_PAST

    @property
    def every_us(self) -> int:
        return max(100 * MS, min(5 * SECOND, self.lease_us // 4))

    def run(self, store: Store) -> int | None:
        if (contact := self.contact()) is None:
            self.renew()
            return min(self.heartbeat_us, self.every_us)
        wait_us = max(self.heartbeat_us, self.lease_us // 3)
        spare_us = self._spare_us(store, wait_us, contact)
        self.is_sparing_jobs = spare_us > 0
        left_us = max(spare_us, wait_us - contact.duration_us if contact.follows_outage else 0)
        if left_us > 0:
            return min(left_us, self.every_us)
        report_reclaimed(store.reclaim_expired(), "its lease has lapsed", self.notify_work, self.emit)
        return None

    def _spare_us(self, store: Store, wait_us: int, contact: StoreContact) -> int:
        """Return how much longer to wait for overdue workers whose jobs may still be running."""
        answered_at, self._answered_at = self._answered_at, FAR_PAST
        their_lease_us = store.longest_lease_in_outage_grace()
        now = self._answered_at = self.clock.steady()
        if now - answered_at > MAX_RECLAIM_GAP_US:
            self._answering_since = now
        if not their_lease_us:
            return 0
        wait_us = max(wait_us, min(their_lease_us // 3, RECONNECT_US))
        return wait_us - min(contact.duration_us, now - self._answering_since)


class ReclaimLocal(msgspec.Struct):
    """Requeue the jobs of dead worker processes on this host, and mark those workers as ended.

    Each worker keeps a file locked while it runs. An unlocked file reveals a death long before the worker's lease
    expires.
    """

    name = "reclaim local workers"
    every_us = SECOND

    free: Callable[[], list[bytes]]
    dead: Callable[[Sequence[SessionRow]], list[SessionRow]]
    forget: Callable[[bytes], None]
    causes: MutableMapping[bytes, str]
    """Why each dead worker process exited, by session id, as reported by its supervisor.

    These reasons are used only in messages. They never count as proof that a process is dead.
    """
    notify_work: NotifyWork
    emit: Emitter
    _foreign_locks: set[bytes] = set()
    """The ids of workers that have a lock file but are not registered in this database. Their files are ignored."""
    _unexplained: set[bytes] = set()
    """The ids of the dead workers whose reason for exiting was still unknown at the last check."""

    def run(self, store: Store) -> int | None:
        causes = dict(self.causes)
        free = set(self.free()) - self._foreign_locks
        delay_us = self._reclaim_dead(store, free, causes) if free else None
        # Forget why the dead workers exited, because this worker or another one has now requeued their jobs.
        for session_id in causes:
            self.causes.pop(session_id, None)
        return delay_us

    def _reclaim_dead(self, store: Store, free: set[bytes], causes: Mapping[bytes, str]) -> int | None:
        """Requeue the jobs of dead workers on this host, and mark those workers as ended.

        A worker that died for an unknown reason is handled a little later. That gives its supervisor time to report the
        reason.
        """
        rows = store.insights.sessions()
        dead = self.dead(rows)
        unexplained = {row.id for row in dead} - causes.keys()
        deferred, self._unexplained = unexplained - self._unexplained, unexplained
        for row in dead:
            if row.id not in deferred:
                cause = f"its process {row.pid} is gone" + (f": {causes[row.id]}" if row.id in causes else "")
                ended = store.reclaim(row.id, cause)
                # If a dead worker's jobs could not be recovered, keep its lock file so that the next run tries again.
                if ended is not None or not store.isolation.has_skipped_items:
                    self.forget(row.id)
                report_reclaimed([ended] if ended is not None else [], cause, self.notify_work, self.emit)
        self._foreign_locks |= free - {row.id for row in rows}
        return EXIT_CAUSE_WAIT_US if deferred else None


def report_reclaimed(ended: Sequence[Reclaimed], cause: str, notify_work: NotifyWork, emit: Emitter) -> None:
    """Emit an event for each dead worker whose jobs were recovered, and wake this worker if any jobs were requeued."""
    for session in ended:
        emit(
            "session.reclaimed",
            worker=session.worker or "(name unknown)",
            cause=cause,
            returned=session.returned,
            dead=session.dead,
            cancelled=session.cancelled,
            session=session.session_id.hex(),
        )
    if any(session.returned for session in ended):
        notify_work(again=True)
