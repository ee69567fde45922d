"""The status of the machines that host a store, as they reported it when queried."""

from __future__ import annotations

from typing import Literal

import msgspec

Kind = Literal["cluster", "postgresql", "sqlite"]
NodeRole = Literal["leader", "follower", "stale", "down"]


class NodeRow(msgspec.Struct, frozen=True):
    """One node of a cluster, or one host of a PostgreSQL URL. `relet.records.cluster.NodeInfo` explains the fields."""

    number: int
    address: str
    role: NodeRole
    position: int | None = None
    timeline: int | None = None
    synchronous: bool | None = None
    clock_offset_us: int | None = None
    version: str = ""
    workers: int | None = None
    jobs_last_minute: int | None = None
    problem: str = ""
    etcd_version: str = ""


class NodeStatusReport(msgspec.Struct, frozen=True):
    """The status of all nodes of a store, including nodes that are down."""

    kind: Kind
    nodes: tuple[NodeRow, ...]
    obstacle: str = ""
    """The reason why no write can be acknowledged now, or empty if writes work."""
    may_fail: int = 0
    """How many more nodes can fail, no matter which ones, before data is lost or work stops."""
    head: int | None = None
    """The position of the last write in the database's replication log."""
    advice: tuple[str, ...] = ()
    """Warnings and suggested next steps, one sentence each."""
