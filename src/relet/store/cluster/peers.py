"""Fetch a node's status, its logs or a copy of its database from the node's own HTTPS server.

These requests bypass etcd, so they also work when the cluster has no majority.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from shutil import copyfileobj
from ssl import SSLContext
from typing import TypeVar

import msgspec

from relet.runtime.clock import MINUTE, SECOND, SystemClock
from relet.runtime.threads import Thread
from relet.store.cluster.channel import Channel
from relet.store.cluster.config import NODES, Cluster, NodeAddress
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.log_files import LogLine, LogQuery, read_logs

T = TypeVar("T")

STATUS_TIMEOUT_US = 2 * SECOND
REQUEST_TIMEOUT_US = 10 * SECOND
SNAPSHOT_TIMEOUT_US = 10 * MINUTE
"""The time that a node may take to write a snapshot of its replica before it starts sending it."""


class NodeStatus(msgspec.Struct, frozen=True):
    """The current status of a node, as that node reports it."""

    is_leader: bool = False
    has_majority: bool = False
    obstacle: str = ""
    """The reason why the node refuses writes, or empty if it accepts them.

    Messages show it after the node's name, as in "node 2 sees no majority".
    """
    next_step: str = ""
    """What an operator should do so that the node accepts writes again."""
    head: int = 0
    applied: int | None = None
    synced: int | None = None
    """The number of the last log entry that the node has flushed to disk.

    It may be lower than the field `applied`, which includes unflushed entries. Both are None if the node has no usable
    copy of the database.
    """
    synced_revision: int = 0
    opened_at_entry: int = -1
    """The last entry of the replicated log that the node's database had when the node opened it, or -1 if unknown.

    This is a fallback for finding the node with the newest data. Without a quorum, a node may be unable to report its
    current position in the field `applied`.
    """
    compared: int = 0
    digest: str = ""
    log_bytes: int = 0
    etcd_file_bytes: int = 0
    has_space_alarm: bool = False
    has_etcd_error: bool = False
    is_etcd_down: bool = False
    """Whether the node's etcd cannot start or has not joined, so that the node does not count towards a majority."""
    etcd_version: str = ""
    peer_urls: dict[int, str] = {}
    """The URLs that this node's etcd uses to reach the cluster's nodes, by node number."""
    version: str = ""
    relay_member: str = ""
    """The id of the node's etcd member."""
    now: int = 0
    skew_us: int = 0
    """How far the node's clock is ahead of the clock of the machine that requested this status. Negative if behind.

    The requesting machine computes the value. It leaves out any difference that network delay could explain.
    """


def fetch_statuses(
    cluster: Cluster, context: SSLContext, nodes: Sequence[int] = NODES, timeout_us: int = STATUS_TIMEOUT_US
) -> dict[int, NodeStatus]:
    """Query the nodes in parallel, and return the status of each one that replies in time."""
    replies = poll_nodes(cluster, context, nodes, timeout_us)
    return {node: reply for node, reply in replies.items() if isinstance(reply, NodeStatus)}


def poll_nodes(
    cluster: Cluster, context: SSLContext, nodes: Sequence[int] = NODES, timeout_us: int = STATUS_TIMEOUT_US
) -> dict[int, NodeStatus | NoAnswer]:
    """Query the nodes in parallel, and return each one's status or error. Nodes that take too long are omitted."""
    replies: dict[int, NodeStatus | NoAnswer] = {}
    clock = SystemClock()

    def query(node: int) -> None:
        requested_at = clock.now()
        try:
            status = _call(cluster.addresses[node], context, "/status", None, NodeStatus, timeout_us)
        except NoAnswer as failure:
            replies[node] = failure
        else:
            replies[node] = msgspec.structs.replace(
                status, skew_us=status.now - min(max(status.now, requested_at), clock.now())
            )

    # Use daemon threads, because a DNS lookup has no timeout and could keep the process from exiting.
    threads = [Thread(target=query, args=(node,), daemon=True) for node in nodes]
    for thread in threads:
        thread.start()
    deadline = clock.steady() + timeout_us
    for thread in threads:
        thread.join(max(0, deadline - clock.steady()) / SECOND)
    return {node: replies[node] for node in nodes if node in replies}


def fetch_logs(cluster: Cluster, context: SSLContext, node: int, query: LogQuery) -> list[LogLine]:
    """Return a node's last log lines. A node on this machine need not be running. Raises NoAnswer."""
    if cluster.addresses[node].is_local():
        with suppress(OSError):
            if lines := read_logs(cluster.folder(node), query):
                return lines
    return _call(cluster.addresses[node], context, "/logs", query, list[LogLine], REQUEST_TIMEOUT_US)


def request_port_check(address: NodeAddress, context: SSLContext, target: NodeAddress) -> list[int]:
    """Ask the node at `address` which ports of the node at `target` it cannot reach. Raises NoAnswer."""
    return _call(address, context, "/ports", target, list[int], REQUEST_TIMEOUT_US)


def _call(address: NodeAddress, context: SSLContext, path: str, request: object, reply: type[T], timeout_us: int) -> T:
    body = b"" if request is None else msgspec.json.encode(request)
    with closing(Channel(address, context)) as channel, channel.post(path, body, timeout_us) as response:
        try:
            return msgspec.json.decode(response.read(), type=reply)
        except msgspec.DecodeError as error:
            raise NoAnswer(f"the reply of {address} cannot be read: {error}") from None


def download_replica(address: NodeAddress, context: SSLContext, target: Path) -> None:
    """Download a snapshot of a node's replica into `target`. Raises NoAnswer."""
    with closing(Channel(address, context)) as channel, channel.post("/copy", b"", SNAPSHOT_TIMEOUT_US) as response:
        with target.open("wb") as file:
            copyfileobj(response, file)
        if response.length:
            raise NoAnswer(f"{address}: the download of that node's copy of the database was cut off")
