"""What each node regularly writes into etcd about itself, and what follows from the three reports."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from relet.store.cluster.config import NODES
from relet.store.cluster.etcd import Etcd, under
from relet.store.cluster.etcd_log import node_of

KEEP_BYTES = 256 * 2**20
"""How much of the log is kept for a node that is away. Beyond that it has to fetch a copy."""
FULL_BYTES = 2**30
"""A log that could not be trimmed takes no more writes from here on, well before etcd's own quota."""

_PREFIX = b"node/"


class NodeReport(msgspec.Struct, frozen=True):
    """A node without a usable copy has none."""

    number: int
    revision: int
    """Of the last entry that is on its disk."""
    now: int = 0
    """Its wall clock."""
    schema: int = 0
    """The newest schema version that its Relet knows."""
    compared: int = 0
    digest: str = ""
    """The hash of its copy at the entry `compared`."""
    format: int = 1
    """The newest format of entries that it can read."""


def report_key(node: int) -> bytes:
    return _PREFIX + b"%d" % node


def read_reports(etcd: Etcd) -> dict[int, NodeReport]:
    """By node. Only a majority answers."""
    pairs = etcd.call("kv/range", under(_PREFIX)).kvs
    return {node_of(pair.key): msgspec.json.decode(pair.value, type=NodeReport) for pair in pairs}


def trim_point(reports: Mapping[int, NodeReport], log_bytes: int) -> int:
    """The revision up to which the log may go: what all three disks have, or what two have once it has grown large."""
    revisions = sorted(reports[node].revision if node in reports else 0 for node in NODES)
    return revisions[1 if log_bytes > KEEP_BYTES else 0]


def common_format(reports: Mapping[int, NodeReport]) -> int:
    """The newest format of entries that all nodes are known to read."""
    return min(reports[node].format if node in reports else 1 for node in NODES)


def is_outvoted(node: int, reports: Mapping[int, NodeReport]) -> bool:
    """Whether the other two copies were equal at the last comparison, and this one was not."""
    if len(reports) < len(NODES) or len({report.compared for report in reports.values()}) > 1:
        return False
    one, other = (report.digest for number, report in reports.items() if number != node)
    return one == other != reports[node].digest
