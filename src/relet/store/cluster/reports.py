"""The progress report that each node regularly writes to etcd.

This module also makes the decisions that need the reports of all three nodes, such as how far to trim the replicated
log.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from relet.store.cluster.config import NODES
from relet.store.cluster.etcd import Etcd, prefix_range
from relet.store.cluster.etcd_log import node_of

KEEP_BYTES = 256 * 2**20
"""How many bytes of the replicated log are kept so that a node that is down can catch up later.

A node that falls further behind must download the whole database.
"""
FULL_BYTES = 2**30
"""The size of the cluster's replicated log at which writes are refused, if no old entries can be deleted.

This is well below etcd's own quota.
"""

_PREFIX = b"node/"


class NodeReport(msgspec.Struct, frozen=True):
    """The replication progress that a node publishes in etcd. A node without a usable replica has no report."""

    number: int
    revision: int
    """How far the node has saved the replicated log to disk, as an etcd revision.

    The field `number` gives the same position as a log entry number.
    """
    now: int = 0
    """The node's wall-clock time when it wrote the report. Older versions of Relet compare their clocks with it."""
    schema: int = 0
    """The newest schema version that the node's version of Relet knows."""
    compared: int = 0
    digest: str = ""
    """A checksum of the node's database, taken at entry number `compared` of the cluster's replicated log."""
    format: int = 1
    """The newest log entry format that the node can read."""


def report_key(node: int) -> bytes:
    return _PREFIX + b"%d" % node


def read_reports(etcd: Etcd) -> dict[int, NodeReport]:
    """Return the replication progress that each node has published in etcd, by node number. Requires a quorum."""
    pairs = etcd.call("kv/range", prefix_range(_PREFIX)).kvs
    return {node_of(pair.key): msgspec.json.decode(pair.value, type=NodeReport) for pair in pairs}


def trim_point(reports: Mapping[int, NodeReport], log_bytes: int) -> int:
    """Return the etcd revision up to which old entries of the replicated log may be deleted.

    Normally all three nodes must have the entries on disk. Once the log is larger than `KEEP_BYTES`, two are enough.
    """
    revisions = sorted(reports[node].revision if node in reports else 0 for node in NODES)
    return revisions[1 if log_bytes > KEEP_BYTES else 0]


def common_format(reports: Mapping[int, NodeReport]) -> int:
    """Return the newest format of the replicated log's entries that all cluster nodes are known to read."""
    return min(reports[node].format if node in reports else 1 for node in NODES)


def is_outvoted(node: int, reports: Mapping[int, NodeReport]) -> bool:
    """Return whether the last comparison showed that the other two nodes have the same data and this node does not."""
    if len(reports) < len(NODES) or len({report.compared for report in reports.values()}) > 1:
        return False
    one, other = (report.digest for number, report in reports.items() if number != node)
    return one == other != reports[node].digest
