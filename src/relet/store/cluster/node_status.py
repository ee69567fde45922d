"""Query the three nodes, and report whether the cluster accepts writes and can survive the loss of a node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from datetime import date

from msgspec.structs import replace

from relet.errors import SettingsError, StoreError
from relet.formats.moment import from_at
from relet.runtime.clock import MINUTE, SystemClock
from relet.store.cluster.advice import advise
from relet.store.cluster.certificates import client_tls_context
from relet.store.cluster.channel import is_from_other_cluster
from relet.store.cluster.config import NODES, Cluster, locate
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.open import open_connection
from relet.store.cluster.peers import NodeStatus, poll_nodes
from relet.store.cluster.store import host_prefix
from relet.store.port.nodes import NodeRole, NodeRow, NodeStatusReport

MAJORITY = 2
NEWEST_JOBS = 100_000
"""How many of the newest jobs are read to count those that finished in the last minute.

The limit is needed because the finish time has no index.
"""

Statuses = Mapping[int, NodeStatus]
Activity = Mapping[int, tuple[int, int]]
"""The number of live workers and the number of jobs finished in the last minute, by node."""


def read_cluster_status(url: str) -> NodeStatusReport:
    """Query all nodes and return the cluster's status.

    Works on any machine with `cluster.toml`. Raises SettingsError.
    """
    cluster = locate(url)
    now = SystemClock().now()
    replies = poll_nodes(cluster, client_tls_context(cluster))
    responding = {node: reply for node, reply in replies.items() if isinstance(reply, NodeStatus)}
    foreign = [node for node, reply in replies.items() if isinstance(reply, NoAnswer) and is_from_other_cluster(reply)]
    work = _read_activity(cluster, responding, now)
    return build_status_report(cluster, responding, work, from_at(now).date(), foreign)


def build_status_report(
    cluster: Cluster, responding: Statuses, work: Activity, today: date, foreign: Sequence[int] = ()
) -> NodeStatusReport:
    """Build the cluster's status report from the statuses of the nodes that replied.

    `foreign` lists the nodes at whose address a node of another cluster responded.
    """
    # Without a majority there is no leader, although a node may take a second or two to stop reporting itself as one.
    if len(responding) < MAJORITY:
        responding = {node: replace(status, is_leader=False) for node, status in responding.items()}
    problems = {node: node_problem(responding.get(node)) for node in NODES}
    problems |= dict.fromkeys(foreign, f"uses a different {cluster.file.name}")
    healthy = [node for node in NODES if not problems[node]]
    nodes = tuple(_row(cluster, node, responding.get(node), problems[node], work) for node in NODES)
    head = max((max(status.head, status.applied or 0) for status in responding.values()), default=None)
    advice = advise(cluster, responding, foreign, today)
    obstacle = _cluster_obstacle(responding, bool(healthy))
    return NodeStatusReport("cluster", nodes, obstacle, int(len(healthy) == len(NODES) and not obstacle), head, advice)


def node_problem(status: NodeStatus | None) -> str:
    """Return what is wrong with a node, or an empty string. Pass None for a node that did not respond."""
    if status is None:
        return "does not respond"
    if status.obstacle:
        return status.obstacle
    if not status.has_majority:
        return "sees no majority"
    return "has no complete replica" if status.synced is None else ""


def _cluster_obstacle(responding: Statuses, some_node_writes: bool) -> str:
    if sum(not status.is_etcd_down for status in responding.values()) < MAJORITY:
        return "no majority"
    if not any(status.is_leader for status in responding.values()):
        return "no leader"
    # If one node reports that etcd is out of space, no node can write, even if the others have not noticed yet.
    is_full = any(status.has_space_alarm and status.has_majority for status in responding.values())
    return "" if some_node_writes and not is_full else "no node accepts writes"


def _role(status: NodeStatus) -> NodeRole:
    if status.is_etcd_down:
        return "down"
    return "leader" if status.is_leader else "follower"


def _row(cluster: Cluster, node: int, status: NodeStatus | None, problem: str, work: Activity) -> NodeRow:
    address = str(cluster.addresses[node])
    workers, jobs = work.get(node, (None, None))
    if status is None:
        return NodeRow(node, address, "down", jobs_last_minute=jobs, problem=problem)
    return NodeRow(
        node,
        address,
        _role(status),
        position=status.synced,
        clock_offset_us=status.skew_us,
        version=status.version,
        etcd_version=status.etcd_version,
        workers=workers,
        jobs_last_minute=jobs,
        problem=problem,
    )


def _read_activity(cluster: Cluster, responding: Statuses, now: int) -> Activity:
    """Count each node's workers and recent jobs in a local replica.

    The result is empty if no node runs on this machine.
    """
    for node in responding:
        with suppress(SettingsError, StoreError):
            with closing(open_connection(cluster, cluster.folder(node), SystemClock())) as db, db.read() as tx:
                rows = tx.all("work_by_host", since_at=now - MINUTE, limit=NEWEST_JOBS)
            rows_by_node = {number: [row for row in rows if row[0].startswith(host_prefix(number))] for number in NODES}
            return {
                number: (sum(row[1] for row in rows_by_node[number]), sum(row[2] for row in rows_by_node[number]))
                for number in NODES
            }
    return {}
