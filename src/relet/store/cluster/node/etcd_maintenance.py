"""Maintain a cluster node's etcd server.

This records etcd's versions and member list. If etcd runs out of space, it frees space and clears etcd's alarm.
"""

from __future__ import annotations

from contextlib import closing, suppress

import msgspec

from relet.runtime.clock import MINUTE, SECOND
from relet.store.cluster.channel import Channel, ErrorResponse
from relet.store.cluster.config import NODES
from relet.store.cluster.etcd_process import member_name
from relet.store.cluster.etcd_versions import MemberVersions, fetch_versions, save_versions
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.node.state import NodeContext
from relet.store.cluster.peers import REQUEST_TIMEOUT_US, fetch_statuses
from relet.store.cluster.reports import NodeReport, trim_point

INSPECT_US = 5 * SECOND
SHRINK_TIMEOUT_US = 5 * MINUTE
MAX_QUOTA_SHARE = 0.75
"""The fraction of etcd's storage quota to which its file must shrink before the out-of-space alarm is cleared.

The margin keeps the alarm from returning at once.
"""


class _Peer(msgspec.Struct, frozen=True, rename={"urls": "peerURLs"}):
    """A member of the etcd cluster, as listed by the API on etcd's peer port."""

    urls: tuple[str, ...]
    name: str = ""


class EtcdMaintenance:
    """Records etcd's versions and members, and frees its space.

    This runs in its own thread, because shrinking etcd's file can take minutes.
    """

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._address = node.cluster.addresses[node.number]
        self._etcd = node.etcd()
        self._saved = MemberVersions()
        self._inspect_at = node.clock.steady()
        self._shrink_at = node.clock.steady()

    def step(self) -> None:
        node = self._node
        if node.status.has_space_alarm:
            self._recover_space()
        if node.clock.steady() >= self._inspect_at:
            self._read_members()
            if node.status.has_majority:
                self._record_versions()
                self._inspect_at = node.clock.steady() + INSPECT_US

    def _read_members(self) -> None:
        """Read the addresses of etcd's members from etcd's peer port, which responds even without a quorum."""
        with closing(Channel(self._address.peer, self._node.tls)) as channel:
            peers = msgspec.json.decode(channel.get("/members", REQUEST_TIMEOUT_US), type=list[_Peer] | None) or ()
        urls = {number: peer.urls[0] for peer in peers for number in NODES if peer.name == member_name(number)}
        self._node.update_status(peer_urls=urls)

    def _record_versions(self) -> None:
        versions = fetch_versions(self._address, self._node.tls)
        if versions.cluster and versions != self._saved:
            # Ignore a full disk, which the thread that applies the replicated log already reports.
            with suppress(OSError):
                save_versions(self._node.folder, versions)
                self._saved = versions

    def _recover_space(self) -> None:
        """Recover from etcd's out-of-space alarm, by trimming the log and shrinking this node's etcd file.

        The alarm is cleared once every running member has room.
        """
        node = self._node
        statuses = fetch_statuses(node.cluster.reread(), node.tls, node.others) | {node.number: node.status}
        # Nodes normally report their replication progress through etcd, but etcd is out of space. Ask them directly.
        progress = {
            number: NodeReport(status.synced or 0, status.synced_revision) for number, status in statuses.items()
        }
        if revision := trim_point(progress, node.status.log_bytes):
            # etcd replies with an error if its history has already been compacted up to this revision.
            with suppress(ErrorResponse):
                self._etcd.call("kv/compaction", {"revision": revision, "physical": True}, SHRINK_TIMEOUT_US)
        max_bytes = self._etcd.quota_bytes() * MAX_QUOTA_SHARE
        # Decide by the file's size whether to defragment it.
        # etcd's own count of used space is unreliable here, because it includes freed pages until the next write.
        if node.status.etcd_file_bytes > max_bytes and node.clock.steady() >= self._shrink_at:
            self._shrink_file()
        if all(status.etcd_file_bytes <= max_bytes for status in statuses.values()):
            self._clear_space_alarms()

    def _shrink_file(self) -> None:
        """Defragment etcd's file, and set the earliest time for doing so again.

        Defragmenting blocks etcd, so the calls are spaced out to take at most 10% of the time.
        """
        clock = self._node.clock
        began_at = clock.steady()
        with suppress(NoAnswer):
            self._etcd.call("maintenance/defragment", timeout_us=SHRINK_TIMEOUT_US)
        self._shrink_at = began_at + max(INSPECT_US, 10 * (clock.steady() - began_at))

    def _clear_space_alarms(self) -> None:
        for alarm in self._etcd.call("maintenance/alarm", {"action": "GET"}).alarms:
            if alarm.kind == "NOSPACE":
                self._etcd.call(
                    "maintenance/alarm", {"action": "DEACTIVATE", "memberID": alarm.member_id, "alarm": alarm.kind}
                )
                self._node.emit("node.alarm_cleared")
