"""The state that the threads of a node process share, including its status and its copy of the writer queue."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from threading import Event, Lock
from typing import NamedTuple

from msgspec.structs import replace

from relet.job.stored_texts import NODE_STARTING
from relet.logs.events import template_for
from relet.runtime.clock import Clock
from relet.runtime.events import Emitter
from relet.store.cluster.channel import tls_context
from relet.store.cluster.config import NODES, Cluster
from relet.store.cluster.etcd import Etcd, KeyEvent, KeyValue
from relet.store.cluster.etcd_log import node_of
from relet.store.cluster.folder import NodeFolder, StateWriter
from relet.store.cluster.log_files import LogFile
from relet.store.cluster.obstacles import Obstacle, next_step
from relet.store.cluster.peers import NodeStatus


class NodeContext:
    """The configuration and current status of a running node. Safe to use from any thread."""

    def __init__(self, cluster: Cluster, folder: NodeFolder, state: StateWriter, clock: Clock, emit: Emitter) -> None:
        self.cluster = cluster
        self.folder = folder
        self.number = folder.number
        self.others = [node for node in NODES if node != folder.number]
        self.state = state
        self.clock = clock
        self.tls = tls_context(folder)
        self.status = NodeStatus(obstacle=NODE_STARTING, next_step=next_step(Obstacle.STARTING, cluster, self.number))
        self.report_lock = Lock()
        """Keeps two threads from updating this node's progress report in etcd at the same time.

        One thread regularly reports how up to date the node's database is. Another deletes that report before it
        replaces the database. Without the lock, the first thread could publish the old report again.
        """
        self.outvoted = Event()
        """Set when the replica must be replaced, because the other two nodes agree on different data."""
        self.peer_statuses: Mapping[int, NodeStatus] = {}
        """The statuses of the other nodes that answered the last check of the clock."""
        self._emit = emit
        self._lock = Lock()
        self._obstacles = {Obstacle.STARTING: NODE_STARTING}
        self._log = LogFile(folder, "node")

    def etcd(self) -> Etcd:
        """Return a new connection to this node's etcd."""
        return Etcd(self.cluster.addresses[self.number], self.tls)

    def emit(self, event: str, **fields: object) -> None:
        fields["node"] = self.number
        self._log.write(template_for(event, fields).format_map(fields))
        self._emit(event, **fields)

    def update_status(self, **fields: object) -> None:
        with self._lock:
            self.status = replace(self.status, **fields)

    def set_obstacle(self, kind: Obstacle, text: str) -> None:
        """Record a problem that makes this node refuse writes. An empty `text` clears the problem of this `kind`.

        Messages show `text` after the node's name, as in "node 2 sees no majority".
        """
        self.set_obstacles({kind: text})

    def set_etcd_obstacle(self, kind: Obstacle = Obstacle.JOINING, text: str = "") -> None:
        """Replace the reason why this node's etcd cannot take part in the cluster. Pass no arguments to clear it."""
        self.set_obstacles({other: "" for other in Obstacle if other.prevents_etcd_start} | {kind: text})

    def set_obstacles(self, texts: Mapping[Obstacle, str]) -> None:
        """Update the problems, such as a full disk, that make this node refuse writes. An empty text clears a problem.

        All updates apply at once. Otherwise the node could accept a write between clearing one problem and setting
        another.
        """
        with self._lock:
            self._obstacles.update(texts)
            present = ((kind, text) for kind, text in self._obstacles.items() if text)
            kind, text = min(present, default=(Obstacle.STARTING, ""))
            if text == self.status.obstacle:
                return
            step = next_step(kind, self.cluster.reread(), self.number) if text else ""
            self.status = replace(self.status, obstacle=text, next_step=step, is_etcd_down=kind.prevents_etcd_start)
            self.state.set_obstacle(text, kind.is_lack_of_space)
        if text:
            self.emit("node.obstructed", obstacle=text, next_step=step)


class FrontNode(NamedTuple):
    """The cluster node that is allowed to write now, while other nodes wait for it to finish."""

    node: int
    held_us: int
    allowed_us: int
    tickets: list[KeyValue]


class WriterQueue:
    """This node's copy of the list of processes that are waiting to write to the cluster. Thread-safe.

    The real list is in etcd. Each waiting process has one key there, called its ticket.

    The queue exists only for fairness between the nodes. Writes are correct without it.
    """

    def __init__(self, node: int, clock: Clock) -> None:
        self._node = node
        self._clock = clock
        self._lock = Lock()
        self._tickets: dict[bytes, KeyValue] = {}
        self._revision = 0
        self._front = (0, 0)
        """The first ticket's number, and the time at which this node first saw it at the front."""

    def reset(self, tickets: Iterable[KeyValue], revision: int) -> None:
        """Replace the queue with the tickets that were read from etcd at `revision`."""
        with self._lock:
            self._tickets = {ticket.key: ticket for ticket in tickets}
            self._revision = revision

    def apply_event(self, event: KeyEvent) -> None:
        with self._lock:
            if event.kv.mod_revision <= self._revision:
                return
            if event.type == "DELETE":
                self._tickets.pop(event.kv.key, None)
            else:
                self._tickets[event.kv.key] = event.kv

    def barrier(self, seen: int) -> int:
        """Return a ticket number such that this node's processes with lower numbers may write now.

        Each process that wants to write to the cluster takes a numbered ticket (an etcd revision). It must wait for the
        lower numbers of other nodes. For example, if this node holds 5, 6 and 8, and another node holds 7, the result
        is 7: tickets 5 and 6 may write, and 8 must wait.

        `seen` is the last etcd revision that this node has received. The result is at most `seen + 1`, because another
        node may hold a later ticket that is not known here yet.
        """
        with self._lock:
            other_nodes = [
                ticket.create_revision for key, ticket in self._tickets.items() if node_of(key) != self._node
            ]
        return min([seen + 1, *other_nodes])

    def holder(self) -> FrontNode | None:
        """Return the node whose turn it is to write to the cluster, if it is keeping another node waiting. Else None.

        The result includes how long the turn has lasted, counted from the first call that saw it. Call this method
        regularly, so that the time is accurate.
        """
        with self._lock:
            tickets = sorted(self._tickets.values(), key=lambda ticket: ticket.create_revision)
        if not tickets:
            return None
        now = self._clock.steady()
        node = node_of(tickets[0].key)
        if self._front[0] != tickets[0].create_revision:
            self._front = tickets[0].create_revision, now
        own = [ticket for ticket in tickets if node_of(ticket.key) == node]
        if len(own) == len(tickets):
            return None
        return FrontNode(node, now - self._front[1], max(int(ticket.value) for ticket in own), own)
