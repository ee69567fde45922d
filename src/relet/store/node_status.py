"""Report the status of the database nodes behind a store URL. No store is opened, so this works during an outage."""

from __future__ import annotations

from relet.store.open import is_cluster, is_postgres, require_psycopg
from relet.store.port.nodes import NodeRow, NodeStatusReport


def has_nodes(url: str) -> bool:
    """Return whether the URL names database servers (PostgreSQL or a Relet cluster), and not a local SQLite file."""
    return is_cluster(url) or is_postgres(url)


def has_several_nodes(url: str) -> bool:
    """Return whether the store may have more than one node, judging by the URL alone."""
    if not is_postgres(url):
        return is_cluster(url)
    from relet.store.postgres.address import Address

    return len(Address.parse(url).servers()) > 1


def query_nodes(url: str) -> NodeStatusReport:
    """Query every node for its status. A node that does not answer is reported as down. Raises SettingsError."""
    if not has_nodes(url):
        import socket

        return NodeStatusReport("sqlite", (NodeRow(1, socket.gethostname(), "leader"),))
    if is_cluster(url):
        from relet.store.cluster.node_status import read_cluster_status as cluster_status

        return cluster_status(url)
    require_psycopg()
    from relet.store.postgres.node_status import query_hosts as postgres_status

    return postgres_status(url)


def stale_read_reason(url: str) -> str:
    """Return why this machine's copy of the cluster's database may be out of date, or "". Contacts no other node."""
    if not is_cluster(url):
        return ""
    from relet.store.cluster.config import locate

    node = locate(url).local_folder()
    state = node.state()
    obstacle = "is not running" if state is None else state.obstacle
    return f"node {node.number} {obstacle}" if obstacle else ""
