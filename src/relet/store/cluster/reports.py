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
"""The most bytes of log that are kept for an absent node. Beyond that, the node must download the whole database."""
FULL_BYTES = 2**30
"""The log size at which writes are refused if the log cannot be trimmed. This is well below etcd's own quota."""

_PREFIX = b"node/"


class NodeReport(msgspec.Struct, frozen=True):
    """The replication progress that a node publishes in etcd. A node without a usable replica has no report."""

    number: int
    revision: int
    """The etcd revision of the last log entry that the node has synced to disk. `number` is that entry's number."""
    now: int = 0
    """The node's wall-clock time when it wrote the report. Older versions of Relet compare their clocks with it."""
    schema: int = 0
    """The newest schema version that the node's version of Relet knows."""
    compared: int = 0
    digest: str = ""
    """The hash of the node's copy of the database, taken at the log entry whose number is in the field `compared`."""
    format: int = 1
    """The newest log entry format that the node can read."""


def report_key(node: int) -> bytes:
    return _PREFIX + b"%d" % node


def read_reports(etcd: Etcd) -> dict[int, NodeReport]:
    """Return the reports by node number. Requires a quorum."""
    pairs = etcd.call("kv/range", prefix_range(_PREFIX)).kvs
    return {node_of(pair.key): msgspec.json.decode(pair.value, type=NodeReport) for pair in pairs}


def trim_point(reports: Mapping[int, NodeReport], log_bytes: int) -> int:
    """Return the revision up to which the log may be trimmed.

    This is the revision that all three nodes have on disk, or that two have once the log exceeds `KEEP_BYTES`.
    """
    revisions = sorted(reports[node].revision if node in reports else 0 for node in NODES)
    return revisions[1 if log_bytes > KEEP_BYTES else 0]


def common_format(reports: Mapping[int, NodeReport]) -> int:
    """Return the newest log entry format that all nodes are known to read."""
    return min(reports[node].format if node in reports else 1 for node in NODES)


def is_outvoted(node: int, reports: Mapping[int, NodeReport]) -> bool:
    """Return whether this node's database differed from the other two at the last comparison, while those two matched."""
    if len(reports) < len(NODES) or len({report.compared for report in reports.values()}) > 1:
        return False
    one, other = (report.digest for number, report in reports.items() if number != node)
    return one == other != reports[node].digest
