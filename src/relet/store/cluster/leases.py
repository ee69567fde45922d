"""Expire the leases of dead workers in a cluster, whose machines share no clock.

Each node measures on its own clock how long a lease has gone without a renewal. It expires the lease when that time
reaches the lease's duration. Time during which the cluster was unreachable does not count, so downtime of the cluster
expires no lease.

The worker times its lease too, starting when it sends a renewal. A node starts later, when it sees the renewal. The
worker's time therefore runs out first, and it stops its jobs before any node gives them to another worker.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from relet.store.cluster.db_connection import ClusterDbConnection
from relet.store.cluster.store import host_prefix
from relet.store.port.isolation import Isolation, Selection

Renewal = tuple[bytes, int]
"""Identifies one heartbeat (lease renewal) of a worker, as (id of the worker's registration, time of the heartbeat).

The time may come from another machine's clock. It is therefore used only to notice that a new heartbeat has arrived.
"""


class LeaseWatch:
    """Tracks how long this node has seen each lease go without a renewal, and expires overdue leases."""

    def __init__(self, db: ClusterDbConnection, boot: str, isolation: Isolation | None = None) -> None:
        """Start tracking leases. `boot` is an id that changes whenever this machine restarts.

        It reveals which of this machine's workers were started before the last restart. Those workers are dead, so
        their leases expire at once.
        """
        self._db = db
        self._boot = boot
        self._isolation = isolation or Isolation()
        self._host = host_prefix(db.writer.node.number)
        self._unrenewed_us: dict[Renewal, int] = {}

    def check(self, elapsed_us: int) -> None:
        """Expire the leases of workers that have stopped sending heartbeats. Raises StoreError.

        This object tracks how long each worker has gone without a heartbeat, and each call adds `elapsed_us` to that
        time. Never pass more than the real time since the previous call finished.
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
