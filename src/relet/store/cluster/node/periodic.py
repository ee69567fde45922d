"""The periodic tasks of a cluster node.

A node reports how far its replica is synced to disk, writes the first log entry, trims the log, expires leases, and
compares its replica with those of the other nodes.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing

import msgspec

from relet.runtime.clock import HOUR, MINUTE, SECOND
from relet.store.cluster.etcd import has_version, put
from relet.store.cluster.etcd_log import (
    LOG_KEY,
    NodeReport,
    is_outvoted,
    read_reports,
    report_key,
    trim_point,
)
from relet.store.cluster.log import FORMAT, Entry
from relet.store.cluster.node.state import NodeContext
from relet.store.cluster.open import open_connection
from relet.store.cluster.replica import Replica, connect
from relet.store.cluster.store import LeaseWatch
from relet.store.db.quarantine import Quarantine
from relet.store.db.tables import newest

ROUND_US = SECOND
REPORT_US = 5 * SECOND
COMPARE_US = HOUR


class PeriodicTasks:
    """Runs a cluster node's housekeeping every `ROUND_US`. After a failure, it waits for the next regular run."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._etcd = node.etcd()
        self._db = open_connection(node.cluster, node.folder, node.clock)
        self._quarantine = Quarantine("lapse leases", node.clock, node.emit)
        self._leases = LeaseWatch(self._db, node.clock.boot(), self._quarantine)
        self._checked_at: int | None = None
        """When this node last checked for expired worker leases. None if the latest check was skipped or failed."""
        self._reported_at = 0
        self._trimmed_revision = 0
        self._last_comparison = (0, node.clock.steady())

    def step(self) -> None:
        node = self._node
        checked_at, self._checked_at = self._checked_at, None
        reports = read_reports(self._etcd)
        if node.status.applied is None:
            return
        if not node.status.obstacle:
            # Count the time since the last check against each worker's lease, but at most two check intervals.
            # A longer gap means that the cluster was down or frozen, so workers could not renew their leases.
            with self._quarantine.run():
                self._leases.check(0 if checked_at is None else min(node.clock.steady() - checked_at, 2 * ROUND_US))
            self._checked_at = node.clock.steady()
            self._request_comparison_if_due()
        if node.status.synced is None or node.clock.steady() - self._reported_at >= REPORT_US:
            reports = self._publish_report()
        if node.status.applied == 0 and len(reports) >= 2:
            self._append_first_entry()
        self._trim_log(reports)

    def _publish_report(self) -> dict[int, NodeReport]:
        """Flush this node's database to disk, and tell the other nodes which log entry it has reached.

        The flush must come first, because the cluster may delete an entry once the nodes report that they have it.
        Returns the reports of all nodes.
        """
        node = self._node
        with node.report_lock:
            status = node.status
            if status.applied is None:
                return {}
            with closing(Replica(connect(node.folder.replica))) as replica:
                number, revision, *_ = replica.sync()
            node.update_status(synced_revision=revision)
            compared = status.compared if status.digest else 0
            report = NodeReport(number, revision, newest("sqlite"), compared, status.digest, FORMAT)
            self._etcd.transact(put(report_key(node.number), msgspec.json.encode(report)))
            node.update_status(synced=number)
            self._reported_at, reports = node.clock.steady(), read_reports(self._etcd)
            if is_outvoted(node.number, reports):
                node.outvoted.set()
            return reports

    def _append_first_entry(self) -> None:
        """Write the first, empty entry of a new cluster's replicated log. The cluster refuses writes until it exists.

        This is called once two nodes have a copy of the database. The initial data is therefore on two disks, and etcd
        has two members, before any write is accepted.
        """
        entry = Entry(self._node.number, b"", self._db.position().layout)
        self._etcd.transact(put(LOG_KEY, entry.encode()), when=[has_version(LOG_KEY, 0)])

    def _trim_log(self, reports: Mapping[int, NodeReport]) -> None:
        """Delete replicated log entries that are no longer needed. Only the leader does this, though any node could."""
        status = self._node.status
        revision = trim_point(reports, status.log_bytes)
        if status.is_leader and revision > self._trimmed_revision:
            self._trimmed_revision = revision
            self._etcd.call("kv/compaction", {"revision": revision})

    def _request_comparison_if_due(self) -> None:
        """Start the hourly check that the databases of all nodes are identical, if it is due.

        To avoid duplicate checks, node N waits an extra N minutes. When any node starts a check, all nodes restart
        their wait.
        """
        node = self._node
        now = self._node.clock.steady()
        if node.status.compared != self._last_comparison[0]:
            self._last_comparison = node.status.compared, now
        elif now - self._last_comparison[1] > COMPARE_US + node.number * MINUTE:
            self._db.request_comparison()
