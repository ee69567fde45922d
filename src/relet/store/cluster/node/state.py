"""The state that the threads of a node process share: its identity, its status and its reasons to refuse writes."""

from __future__ import annotations

from collections.abc import Mapping
from threading import Event, Lock

from msgspec.structs import replace

from relet.job.stored_texts import NODE_STARTING
from relet.logs.messages import template_for
from relet.runtime.clock import Clock
from relet.runtime.events import Emitter
from relet.store.cluster.channel import tls_context
from relet.store.cluster.config import NODES, Cluster
from relet.store.cluster.etcd import Etcd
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
        """Set when this node's copy of the database must be replaced, because the other two nodes agree on different
        data.
        """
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
        """Replace the given fields of `status`."""
        with self._lock:
            self.status = replace(self.status, **fields)

    def set_obstacle(self, kind: Obstacle, text: str) -> None:
        """Record a problem that makes this node refuse writes. An empty `text` clears the problem of this `kind`.

        Messages show `text` after the node's name, as in "node 2 sees no majority".
        """
        self.set_obstacles({kind: text})

    def set_etcd_obstacle(self, kind: Obstacle = Obstacle.JOINING, text: str = "") -> None:
        """Record why this node's etcd cannot take part in the cluster, replacing any earlier reason.

        Call this without arguments once the problem is gone.
        """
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
