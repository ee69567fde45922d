"""Records for the nodes of a replicated database: the leader, each replica's lag, and how many more nodes may fail."""

from __future__ import annotations

from relet.records.formatting import plural, size
from relet.records.record import Record, RedactedText
from relet.runtime.clock import SECOND
from relet.store.port.nodes import Kind, NodeRole, NodeRow, NodeStatusReport


class NodeInfo(Record, frozen=True):
    """The status of one database server: a node of a Relet cluster, or one of the hosts in a PostgreSQL URL.

    A field is null if Relet could not find out its value.
    """

    number: int
    """The node's number, starting at 1, in the order of `cluster.toml` or of the URL."""
    address: str
    role: NodeRole
    """The database node's role.

    The "leader" is the primary, and a "follower" is a standby replica. A "stale" node is a former primary that was
    replaced, but is still running. A node is "down" if it does not respond, or if its etcd does not work.
    """
    position: int | None
    """How far this node has written the replication log to disk.

    The unit is log entries in a Relet cluster, and bytes of WAL on PostgreSQL.
    """
    lag: int | None
    """How far this node is behind the latest write, in log entries on a Relet cluster, or WAL bytes on PostgreSQL."""
    timeline: int | None
    """The PostgreSQL timeline, which increases with each promotion."""
    synchronous: bool | None
    """Whether commits wait for this PostgreSQL standby. Unknown unless Relet's database user has the role `pg_monitor`.
    """
    clock_offset_seconds: float | None
    """The number of seconds by which the node's clock is ahead of the requesting host's clock."""
    version: str
    """The version of Relet on a cluster node, or else the version of PostgreSQL."""
    workers: int | None
    """The number of live workers on this cluster node."""
    jobs_last_minute: int | None
    """The number of jobs that the workers on this node finished in the last minute.

    Only the newest 100,000 jobs in the database are examined.
    """
    problem: RedactedText
    """A description of the node's problem, or empty if it has none."""
    etcd_version: str = ""
    """The version of etcd on a cluster node."""

    @classmethod
    def of(cls, row: NodeRow, head: int | None) -> NodeInfo:
        """Build the record from a node's status. `head` is the log position of the latest write, for the lag."""
        lag = None if head is None or row.position is None or row.role == "stale" else max(0, head - row.position)
        offset = None if row.clock_offset_us is None else row.clock_offset_us / SECOND
        return cls._from(row, lag=lag, clock_offset_seconds=offset)


class ClusterHealth(Record, frozen=True):
    """The current health of a store's nodes."""

    is_healthy: bool
    """Whether the database can commit writes.

    A cluster can still write with one of its three nodes down. To detect that, also check `may_fail`.
    """
    node_count: int
    """The number of nodes that are not down."""
    has_leader: bool
    may_fail: int
    """The number of additional nodes that can fail, in any combination, without losing data or stopping work."""
    kind: Kind
    """The kind of store: "cluster", "postgresql" or "sqlite"."""
    leader: str | None
    """The address of the leader, or None if there is none."""
    summary: RedactedText
    """A one-sentence summary of the nodes' health."""
    advice: tuple[str, ...]
    """Warnings and next steps."""
    nodes: tuple[NodeInfo, ...]
    """All nodes, including any that are down."""

    @classmethod
    def of(cls, report: NodeStatusReport) -> ClusterHealth:
        """Build the record from the status reports of the nodes."""
        leader = next((node.address for node in report.nodes if node.role == "leader"), None)
        count = sum(node.role != "down" for node in report.nodes)
        leads = f", {leader} leads" if leader else ""
        verdict = report.obstacle or _fault_tolerance_text(report, count)
        return cls(
            is_healthy=not report.obstacle,
            node_count=count,
            has_leader=leader is not None,
            may_fail=report.may_fail,
            kind=report.kind,
            leader=leader,
            summary=f"{count} of {plural(len(report.nodes), 'node')}{leads}: {verdict}",
            advice=report.advice,
            nodes=tuple(NodeInfo.of(node, report.head) for node in report.nodes),
        )


def is_degraded(health: ClusterHealth) -> bool:
    """Return whether a node is down, or the failure of one more node would lose data or stop work."""
    return not health.may_fail or health.node_count < len(health.nodes)


def _fault_tolerance_text(report: NodeStatusReport, count: int) -> str:
    if report.may_fail:
        return f"any {'one' if report.may_fail == 1 else report.may_fail} may fail"
    if len(report.nodes) == 1:
        return "the URL names no other node to take over"
    return "none may fail" if count == len(report.nodes) else "no further one may fail"


def role_text(kind: Kind, node: NodeInfo) -> str:
    """Return a node's role in the terms of its database, for example "primary" instead of "leader" on PostgreSQL."""
    if kind != "postgresql":
        return node.role
    standby = "sync standby" if node.synchronous else "standby"
    return {"leader": "primary", "follower": standby, "stale": "stale primary", "down": "down"}[node.role]


def node_statistics(kind: Kind, node: NodeInfo) -> dict[str, str]:
    """Return the node's formatted statistics for this kind of store, by column heading. Unknown values are empty."""
    clock = "" if node.clock_offset_seconds is None else f"{node.clock_offset_seconds:+z.1f} s"
    if kind == "postgresql":
        return {
            "timeline": _count(node.timeline),
            "WAL position": "" if node.position is None else "{:X}/{:X}".format(*divmod(node.position, 2**32)),
            "lag": "" if node.lag is None else size(node.lag),
            "clock": clock,
        }
    if kind == "cluster":
        return {
            "copy on disk": _count(node.position),
            "lag": _count(node.lag),
            "workers": _count(node.workers),
            "jobs in the last minute": _count(node.jobs_last_minute),
            "etcd": node.etcd_version,
        }
    return {}


def _count(number: int | None) -> str:
    return "" if number is None else f"{number:,}"
