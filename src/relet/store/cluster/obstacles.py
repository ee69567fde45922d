"""The reasons for which a node refuses writes, and what an operator does about each."""

from __future__ import annotations

from enum import IntEnum, auto

from relet.store.cluster.config import Cluster


class Obstacle(IntEnum):
    """The reasons for which a node refuses writes. If several apply, the first in this order is reported."""

    ETCD_VERSION = auto()
    PORTS = auto()
    OTHER_CLUSTER = auto()
    DATA_LOST = auto()
    REPLACED = auto()
    ETCD_DISK_FULL = auto()
    ETCD_EXITS = auto()
    JOINING = auto()
    ETCD_ERROR = auto()
    DISK_FULL = auto()
    MAJORITY = auto()
    RELET_VERSION = auto()
    COPY = auto()
    UNOPENED = auto()
    LOG_FULL = auto()
    CLOCK = auto()
    STARTING = auto()

    @property
    def prevents_etcd_start(self) -> bool:
        return self <= Obstacle.JOINING

    @property
    def is_lack_of_space(self) -> bool:
        return self in (Obstacle.ETCD_DISK_FULL, Obstacle.DISK_FULL, Obstacle.LOG_FULL)


class CannotStart(Exception):
    """Raised when a node must not start its etcd now.

    `text` is the reason. Messages show it after the node's name, as in "node 2 cannot listen on …".
    """

    def __init__(self, kind: Obstacle, text: str) -> None:
        super().__init__(text)
        self.kind = kind
        self.text = text


_CONNECT = "Start the other nodes with `relet up`, and make sure that all nodes can reach {all_ports}."
_FREE_SPACE = "Free space on the disk that holds {folder} on node {node}. The node then continues by itself."
_NEXT_STEPS = {
    Obstacle.ETCD_VERSION: (
        "Install the required version of etcd on node {node}. If its path differs, set RELET_ETCD and restart the node."
    ),
    Obstacle.PORTS: (
        "Stop any other program that uses the ports of node {node}, and make sure that all nodes can reach "
        "{all_ports}. The node then continues by itself."
    ),
    Obstacle.OTHER_CLUSTER: "Copy the newest {file} to all three machines, and restart the nodes that had another one.",
    Obstacle.DATA_LOST: "To let node {node} join as a new member, run `relet cluster replace {node}`.",
    Obstacle.REPLACED: "Stop node {node}, delete {folder}, and start the node again.",
    Obstacle.ETCD_DISK_FULL: _FREE_SPACE,
    Obstacle.ETCD_EXITS: (
        "Read `relet cluster logs --node {node}`. If etcd's data is damaged, stop node {node}, run "
        "`relet cluster replace {node}`, and once that has succeeded, delete {folder} and start the node again."
    ),
    Obstacle.JOINING: _CONNECT,
    Obstacle.ETCD_ERROR: "Read `relet cluster logs`, and check the disks of the nodes.",
    Obstacle.DISK_FULL: _FREE_SPACE,
    Obstacle.MAJORITY: _CONNECT,
    Obstacle.RELET_VERSION: "Install the other nodes' version of Relet on node {node}, and restart the node.",
    Obstacle.COPY: (
        "Keep another node running, and make sure that {folder} on node {node} is writable and has room for another "
        "replica. The node then continues by itself."
    ),
    Obstacle.UNOPENED: _CONNECT,
    Obstacle.LOG_FULL: (
        "Start or repair the nodes that lag behind. Once they have caught up, the log shrinks and writes resume."
    ),
    Obstacle.CLOCK: "Correct the clock that is wrong, for example by starting its time service. No restart is needed.",
    Obstacle.STARTING: _CONNECT,
}


def next_step(kind: Obstacle, cluster: Cluster, node: int) -> str:
    """Return advice for the operator of a node that refuses writes for this reason. Commands are in backticks."""
    ranges = (f"{address.url.removeprefix('https://')}-{address.peer.port}" for address in cluster.addresses.values())
    return _NEXT_STEPS[kind].format(
        node=node,
        folder=cluster.folder(node).path,
        file=cluster.file.name,
        all_ports=", ".join(ranges),
    )
