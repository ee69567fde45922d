"""Expire the leases of dead workers in a cluster, whose machines share no clock.

Each node measures on its own clock how long a lease has gone without a renewal. It expires the lease when that time
reaches the lease's duration. Time during which the cluster was unreachable does not count, so downtime of the cluster
expires no lease.

A worker counts from the moment it sent its renewal, which is before any node saw the renewal. The worker therefore
always stops its jobs before a node expires its lease.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from relet.store.cluster.db_connection import ClusterDbConnection
from relet.store.cluster.store import host_prefix
from relet.store.port.isolation import Isolation, Selection

Renewal = tuple[bytes, int]
"""One renewal of a worker's lease: the id of the worker's database session, and the `renewed_at` time.

The time comes from another machine's clock, so it is used only to notice that it has changed.
"""


class LeaseWatch:
    """Tracks how long this node has seen each lease go without a renewal, and expires overdue leases."""

    def __init__(self, db: ClusterDbConnection, boot: str, isolation: Isolation | None = None) -> None:
        """Start tracking leases. `boot` is an id that changes whenever this machine restarts.

        If a worker on this machine has another boot id, it died in the restart, and its lease expires at once.
        """
        self._db = db
        self._boot = boot
        self._isolation = isolation or Isolation()
        self._host = host_prefix(db.writer.node.number)
        self._unrenewed_us: dict[Renewal, int] = {}

    def check(self, elapsed_us: int) -> None:
        """Read the current leases and expire the overdue ones. Raises StoreError.

        `elapsed_us` is added to the time that each lease has gone without a renewal. It must not exceed the time since
        the previous check finished.
        """
        with self._db.read() as tx:
            leases = tx.all("leases_held")
        previous, self._unrenewed_us = self._unrenewed_us, {}
        lapsed: list[Renewal] = []
        for session_id, renewed_at, lease_us, host, boot in leases:
            renewal = session_id, renewed_at
            self._unrenewed_us[renewal] = previous[renewal] + elapsed_us if renewal in previous else 0
            if self._unrenewed_us[renewal] >= lease_us or (
                host.startswith(self._host) and boot not in ("", self._boot)
            ):
                lapsed.append(renewal)
        if lapsed:
            self._isolation.batch("leases", lambda chosen: self._db.repeat(partial(self._lapse, lapsed, chosen)))

    def _lapse(self, candidates: Sequence[Renewal], selection: Selection) -> None:
        with self._db.write() as tx:
            renewals = selection.take(candidates, "session")
            tx.many("lease_lapse", [{"session_id": session_id, "renewed_at": at} for session_id, at in renewals])
