"""The machines that keep a store, as they answered when they were asked."""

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


class Survey(msgspec.Struct, frozen=True):
    """All nodes, including those that are down."""

    kind: Kind
    nodes: tuple[NodeRow, ...]
    obstacle: str = ""
    """Why no write can be acknowledged now; empty if one can."""
    may_fail: int = 0
    """How many more nodes, whichever they are, may fail with nothing lost and work going on."""
    head: int | None = None
    """The position of the last write."""
    advice: tuple[str, ...] = ()
    """Warnings and next steps, a sentence each."""
