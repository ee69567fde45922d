"""Calls to the nodes' own ports: how each stands, and its copy. They need no majority."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from shutil import copyfileobj
from ssl import SSLContext
from threading import Thread

import msgspec

from relet.runtime.clock import MINUTE, SECOND, SystemClock
from relet.store.cluster.channel import Channel
from relet.store.cluster.config import NODES, Cluster, NodeAddress
from relet.store.cluster.log import NoAnswer

ANSWER_US = 2 * SECOND
SNAPSHOT_US = 10 * MINUTE
"""How long a node may take to write the file that it then sends."""


class NodeStatus(msgspec.Struct, frozen=True):
    """How a node stands at this moment, in its own words."""

    is_leader: bool = False
    has_majority: bool = False
    obstacle: str = ""
    """Why it takes no writes, as what follows "node 2"."""
    head: int = 0
    applied: int | None = None
    synced: int | None = None
    """The last entry in its copy, and on its disk. None: it has no usable copy."""
    compared: int = 0
    digest: str = ""
    log_bytes: int = 0
    version: str = ""
    now: int = 0
    skew_us: int = 0
    """How far its wall clock is ahead of the asker's, at least. Filled in by the asker."""


def statuses(cluster: Cluster, context: SSLContext, nodes: Sequence[int] = NODES) -> dict[int, NodeStatus]:
    """Of the nodes that answer within `ANSWER_US`. All are asked at once."""
    found: dict[int, NodeStatus] = {}
    clock = SystemClock()

    def ask(node: int) -> None:
        asked_at = clock.now()
        with suppress(NoAnswer, msgspec.DecodeError), closing(Channel(cluster.addresses[node], context)) as channel:
            with channel.post("/status", b"", ANSWER_US) as response:
                status = msgspec.json.decode(response.read(), type=NodeStatus)
            found[node] = msgspec.structs.replace(
                status, skew_us=status.now - min(max(status.now, asked_at), clock.now())
            )

    threads = [Thread(target=ask, args=(node,), daemon=True) for node in nodes]  # a name lookup has no timeout
    for thread in threads:
        thread.start()
    deadline = clock.steady() + ANSWER_US
    for thread in threads:
        thread.join(max(0, deadline - clock.steady()) / SECOND)
    return {node: found[node] for node in nodes if node in found}


def fetch_copy(address: NodeAddress, context: SSLContext, target: Path) -> None:
    """Write a snapshot of a node's copy into a file. Raises NoAnswer."""
    with closing(Channel(address, context)) as channel, channel.post("/copy", b"", SNAPSHOT_US) as response:
        with target.open("wb") as file:
            copyfileobj(response, file)
        if response.length:
            raise NoAnswer(f"{address}: the copy was cut off")
