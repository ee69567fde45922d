"""Join the cluster, and keep the node's etcd running and maintained.

etcd is not started if it could harm the other members, for example because its version is incompatible with theirs.
"""

from __future__ import annotations

from contextlib import closing, suppress
from threading import Event

import msgspec

from relet.errors import SettingsError
from relet.runtime.clock import MINUTE, SECOND
from relet.store.cluster.channel import Channel, ErrorResponse, is_from_other_cluster
from relet.store.cluster.config import NODES
from relet.store.cluster.etcd import Etcd
from relet.store.cluster.etcd_log import NodeReport, trim_point
from relet.store.cluster.etcd_process import (
    EtcdExit,
    EtcdProcess,
    EtcdProgram,
    MemberVersions,
    fetch_versions,
    find_etcd,
    has_etcd_data,
    member_name,
    save_versions,
    stored_versions,
    version_conflict,
    version_text,
)
from relet.store.cluster.log import NoAnswer, NotSent
from relet.store.cluster.members import NumberTaken, join
from relet.store.cluster.node.ports import check_ports
from relet.store.cluster.node.state import NodeContext
from relet.store.cluster.obstacles import CannotStart, Obstacle
from relet.store.cluster.peers import REQUEST_TIMEOUT_US, fetch_statuses

# ── Starting etcd ──


STABLE_US = 10 * SECOND
"""How long etcd must run to count as healthy. Each time it exits sooner, the node waits longer to restart it."""


def keep_etcd_running(node: NodeContext, stop: Event) -> None:
    """Start etcd, and start it again whenever it exits, until `stop` is set."""
    short_runs = 0
    was_refused = False
    while not stop.is_set():
        try:
            program = _checked_program(node)
            members = {} if has_etcd_data(node.folder) else _join(node, program)
        except CannotStart as refusal:
            node.set_etcd_obstacle(refusal.kind, refusal.text)
            was_refused = True
            stop.wait(1)
            continue
        if was_refused or (members and not short_runs):
            node.set_etcd_obstacle(Obstacle.JOINING, "is joining")
        was_refused = False
        began_at = node.clock.steady()
        ended = _run_etcd(node, EtcdProcess(program, node.cluster, node.folder, members), stop)
        short_runs = short_runs + 1 if node.clock.steady() - began_at < STABLE_US else 0
        if not stop.is_set():
            _report_exit(node, ended, is_repeated=short_runs > 1)
        stop.wait(min(0.25 * (1 + short_runs), 5))


def _run_etcd(node: NodeContext, process: EtcdProcess, stop: Event) -> EtcdExit:
    stable_at: int | None = node.clock.steady() + STABLE_US
    while process.is_running and not stop.wait(0.1):
        if stable_at is not None and node.clock.steady() > stable_at:
            # etcd has stayed up since its restart, so clear its last error, even if the cluster has no quorum yet.
            node.set_etcd_obstacle()
            stable_at = None
    return process.stop()


def _report_exit(node: NodeContext, ended: EtcdExit, *, is_repeated: bool) -> None:
    if ended.kind is Obstacle.REPLACED:
        node.set_etcd_obstacle(ended.kind, "was replaced, and cannot join again with its old data")
    elif is_repeated:
        node.set_etcd_obstacle(ended.kind, f"cannot keep its etcd running: {ended.cause}")
    else:
        node.emit("node.etcd_ended", cause=ended.cause)


def _checked_program(node: NodeContext) -> EtcdProgram:
    """Find the etcd executable, and check that its version is safe to start.

    Raises CannotStart if the version is incompatible with this node's data or with another node's etcd. The check runs
    before every start, because a package manager may replace the executable at any time.
    """
    try:
        program = find_etcd()
    except SettingsError as error:
        raise CannotStart(Obstacle.ETCD_VERSION, f"has no usable etcd: {str(error).rstrip('.')}") from None
    node.update_status(etcd_version=version_text(program.version))
    stored = stored_versions(node.folder)
    _check_version(program, stored, "its data")
    if program.version[:2] != (stored.server or stored.cluster)[:2]:
        addresses = node.cluster.reread().addresses
        for other in node.others:
            with suppress(NoAnswer):
                _check_version(program, fetch_versions(addresses[other], node.tls), f"node {other}")
    return program


def _check_version(program: EtcdProgram, member: MemberVersions, subject: str) -> None:
    if conflict := version_conflict(program.version, member):
        raise CannotStart(
            Obstacle.ETCD_VERSION, f"refuses to start etcd {version_text(program.version)}: {subject} {conflict}"
        )


def _join(node: NodeContext, program: EtcdProgram) -> dict[str, str]:
    """Add this node to the etcd cluster, and return the peer URLs of all members. Raises CannotStart."""
    cluster = node.cluster.reread()
    urls = " nor ".join(cluster.addresses[other].client.url for other in node.others)
    refusal = CannotStart(Obstacle.JOINING, f"is waiting to join: it reaches neither {urls}")
    for other in node.others:
        address = cluster.addresses[other]
        try:
            with closing(Etcd(address, node.tls)) as etcd:
                # Check that the other node's etcd responds, because the port and version checks below depend on it.
                etcd.call("cluster/member/list")
                check_ports(node.cluster.addresses[node.number], address, node.tls)
                _check_version(program, fetch_versions(address, node.tls), f"node {other}")
                return join(node.cluster, node.folder, etcd)
        except NumberTaken:
            raise CannotStart(Obstacle.DATA_LOST, "has lost its data, or is running elsewhere") from None
        except NotSent as failure:
            if is_from_other_cluster(failure):
                text = f"is waiting to join: {address} uses a different {cluster.file.name}"
                refusal = CannotStart(Obstacle.OTHER_CLUSTER, text)
        except NoAnswer:
            refusal = CannotStart(Obstacle.JOINING, "is joining")
    raise refusal


# ── Maintenance ──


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
        """Trim the log and shrink this node's etcd file. Clear the space alarm once every running member has room."""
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
        """Defragment etcd's file. That blocks etcd, so the calls are spaced out to take at most 10% of the time."""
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
