"""Manage cluster membership: create a cluster, join it, and remove a member so that it can be replaced.

A node that has lost its etcd data must join as a new member. If it kept its old identity, it would vote in leader
elections although it has forgotten writes that it acknowledged. It could then help elect a leader that lacks them.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import TypeVar

import apsw
from msgspec.structs import replace

from relet.errors import Refused, SettingsError, StoreUnavailable, UsageError
from relet.runtime.clock import DAY, MS, SECOND, Ids, SystemClock, pause, secret
from relet.store.cluster.certificates import client_tls_context, issue_certificate, new_authority
from relet.store.cluster.channel import tls_context
from relet.store.cluster.config import NODES, Cluster, Config, NodeAddress
from relet.store.cluster.etcd import Etcd, delete, has_version, put
from relet.store.cluster.etcd_log import report_key
from relet.store.cluster.etcd_process import EtcdProcess, find_etcd, member_name
from relet.store.cluster.folder import NodeFolder, move_durably, write_private
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.peers import fetch_statuses
from relet.store.cluster.replica import Replica, connect
from relet.store.sqlite.db_connection import SqliteDbConnection
from relet.store.sqlite.migrate import migrate

T = TypeVar("T")

KEY_VALIDITY_US = 20 * 365 * DAY
ETCD_TIMEOUT_US = 60 * SECOND


class NumberTaken(Exception):
    """Another node, with a different data folder, uses or has used this node number."""


def plan(file: Path, addresses: Sequence[str], folder: str, node: int | None = None) -> Cluster:
    """Return a new cluster with a fresh id and key, but write nothing. Raises SettingsError for invalid addresses."""
    if len(addresses) != len(NODES):
        raise SettingsError(f"A cluster has three nodes, not {len(addresses)}. Specify three addresses.")
    one, two, three = parsed = [NodeAddress.parse(address) for address in addresses]
    log_id = Ids().session().hex()[:12]
    expires = datetime.fromtimestamp((SystemClock().now() + KEY_VALIDITY_US) // SECOND, UTC).date()
    config = Config(log_id, (str(one), str(two), str(three)), folder, expires, new_authority(log_id, expires))
    first = node or next((number for number, address in enumerate(parsed, 1) if address.is_local()), None)
    return Cluster(file.absolute(), config, first)


def create_first_node(
    cluster: Cluster, source: Path | None = None, prepare: Callable[[Path], None] | None = None
) -> NodeFolder:
    """Set up this machine as the first node of a new cluster, with the database `source` or an empty one.

    `prepare` may change the copy of `source` before it becomes the first replica.

    The caller writes `cluster.toml` afterwards. On UsageError or StoreError, the node's folder is removed again.
    """
    program = find_etcd()
    folder = cluster.folder(cluster.local_node())
    try:
        folder.create()
        _create_first_replica(folder, cluster.config.id, source, prepare)
        issue_certificate(cluster, folder)
        _register_first_member(cluster, folder, EtcdProcess(program, cluster, folder, {}, new=True))
    except BaseException:
        shutil.rmtree(folder.path, ignore_errors=True)
        raise
    return folder


def _create_first_replica(
    folder: NodeFolder, log_id: str, source: Path | None, prepare: Callable[[Path], None] | None
) -> None:
    part = folder.path / "first.part"
    part.touch()
    if source is not None:
        _copy_source_database(source, part)
    if prepare is not None:
        prepare(part)
    with closing(
        SqliteDbConnection(str(source or part), lambda _: connect(part), SystemClock(), shared_memory=False)
    ) as db:
        migrate(db)
        with db.outside_transaction() as driver:
            Replica(driver).mark(log_id)
            driver.execute("pragma journal_mode = wal")
    move_durably(part, folder.replica)


def _copy_source_database(source: Path, target: Path) -> None:
    """Write a standalone SQLite store with the data of `source`, which may be a node's replica."""
    try:
        with closing(connect(source.absolute())) as driver:
            driver.execute("select count(*) from relet_schema_version")
            driver.execute("vacuum into ?", (str(target),))
        with closing(connect(target)) as driver:
            Replica(driver).unmark()
    except apsw.Error as error:
        raise UsageError(
            f"{source} cannot be read as a Relet store: {error}. Nothing was changed. "
            "Specify a file written by `relet backup`, a SQLite store, or the copy.db of a node."
        ) from None


def _register_first_member(cluster: Cluster, folder: NodeFolder, process: EtcdProcess) -> None:
    try:
        with closing(Etcd(cluster.addresses[folder.number], tls_context(folder))) as etcd:
            claim = put(_claim_key(folder.number), _folder_token(folder))
            started = _retry_until_reply(lambda: process.is_running and etcd.transact(claim).succeeded)
    finally:
        cause = process.stop().cause
    if not started:
        raise StoreUnavailable(
            f"etcd did not start: {cause}. Nothing was changed. To use other ports, write the addresses as HOST:PORT."
        )


def join(cluster: Cluster, folder: NodeFolder, etcd: Etcd) -> dict[str, str]:
    """Add this node to the cluster by calling the etcd of a node that is already a member.

    Returns the URL of every member, by member name. It is safe to repeat the call after a crash at any point, even if
    the cluster needs this node to regain a majority. Raises NumberTaken or NoAnswer.
    """
    key = _claim_key(folder.number)
    token = _folder_token(folder)
    url = cluster.addresses[folder.number].peer.url
    claimed = etcd.call("kv/range", {"key": key, "serializable": True}).kvs
    if not (
        claimed[0].value == token if claimed else etcd.transact(put(key, token), when=[has_version(key, 0)]).succeeded
    ):
        raise NumberTaken
    members = etcd.call("cluster/member/list").members
    if any(member.name == member_name(folder.number) for member in members):
        raise NumberTaken
    if not any(url in member.urls for member in members):
        members = etcd.call("cluster/member/add", {"peerURLs": [url]}).members
    return {member_name(folder.number) if url in peer.urls else peer.name or peer.id: peer.urls[0] for peer in members}


def remove_member(cluster: Cluster, node: int, address: str | None = None) -> Cluster:
    """Remove a node's membership, so that a node with an empty folder can join under the same number.

    If `address` is given, it becomes the node's new address. Raises Refused if the node is still taking part in the
    cluster, or unless both other nodes are running and form a majority.
    """
    nodes = tuple(str(NodeAddress.parse(address) if address and n == node else cluster.addresses[n]) for n in NODES)
    changed = Cluster(cluster.file, replace(cluster.config, nodes=nodes))
    context = client_tls_context(cluster)
    node_statuses = fetch_statuses(cluster, context)
    others = [other for other in NODES if other != node]
    if node in node_statuses and node_statuses[node].has_majority:
        raise Refused(
            f"Node {node} is running as a member of the cluster, so it cannot be replaced. Nothing was changed. To "
            "move it, stop it first."
        )
    if not all(other in node_statuses and node_statuses[other].has_majority for other in others):
        raise Refused(
            f"Node {node} can be replaced only while nodes {others[0]} and {others[1]} are running and form a majority. "
            "Nothing was changed. See `relet cluster health`. If they cannot form one, create a new cluster: "
            "relet cluster init --from FILE"
        )
    with closing(Etcd(cluster.addresses[others[0]], context)) as etcd:
        members = _retry_until_reply(lambda: etcd.call("cluster/member/list").members)
        leaving = {member.id for member in members if member.name not in map(member_name, others)}
        _retry_until_reply(lambda: _remove_etcd_members(etcd, leaving))
        _retry_until_reply(lambda: etcd.transact(delete(_claim_key(node)), delete(report_key(node))))
    if nodes != cluster.config.nodes:
        changed.write()
    return changed


def _remove_etcd_members(etcd: Etcd, leaving: set[str]) -> None:
    for member in etcd.call("cluster/member/list").members:
        if member.id in leaving:
            etcd.call("cluster/member/remove", {"ID": member.id})


def _claim_key(node: int) -> bytes:
    return b"member/%d" % node


def _folder_token(folder: NodeFolder) -> bytes:
    """Return the random id of this node's data folder, creating the id on first use.

    When a node rejoins the cluster, the id shows whether it still has its original data. The id is stored next to
    etcd's data, so a node that loses that data gets a new id.
    """
    file = folder.etcd / "token"
    if not file.exists():
        folder.create()
        write_private(file, secret(16))
    return file.read_bytes()


def _retry_until_reply(call: Callable[[], T]) -> T:
    clock = SystemClock()
    deadline = clock.steady() + ETCD_TIMEOUT_US
    while clock.steady() < deadline:
        with suppress(NoAnswer):
            return call()
        pause(100 * MS)
    raise StoreUnavailable(
        f"etcd has not responded for {ETCD_TIMEOUT_US // SECOND} s. It is safe to repeat the command."
    )
