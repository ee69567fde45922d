"""The operation that reports the health of the store's database nodes."""

from __future__ import annotations

from relet.operations.operation import Input, Invocation, query
from relet.records.cluster import ClusterHealth
from relet.store.node_status import query_nodes


@query("cluster.health", "/cluster/health", shared=True)
def health(call: Invocation, _given: Input) -> ClusterHealth:
    """Show the health of the database nodes.

    The result says which nodes respond, which one is the leader, and how far each replica lags. It also says how many
    more nodes can fail before the store stops working.
    """
    return health_at(call.app.settings.url)


def health_at(url: str) -> ClusterHealth:
    """Return the health of the nodes at `url` without opening the store, which may be down. Raises SettingsError."""
    return ClusterHealth.of(query_nodes(url))
