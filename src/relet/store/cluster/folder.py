"""A cluster node's data folder, which holds its copy of the database, etcd's data and a small state file.

Through the state file, the node process tells other processes on its machine whether they may write. The database
cannot serve for this, because the state must also change while the database is locked or missing.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from relet.errors import Refused
from relet.job.stored_texts import NODE_STARTING
from relet.runtime.clock import MS, pause
from relet.store.cluster.log import FORMAT

_BARRIER_BYTES = 8
_OBSTACLE_BYTES = 2_000
_FORMAT_BYTES = 1
_TIME_BYTES = 8
"""The size in bytes of a timestamp in the file through which a cluster node publishes its state.

All fields of that file have a fixed size and are overwritten in place, which works on a full disk too.
"""
_FORMAT_OFFSET = _BARRIER_BYTES + _OBSTACLE_BYTES
_NODE_HEALTHY_OFFSET = _FORMAT_OFFSET + _FORMAT_BYTES
_CLUSTER_HEALTHY_OFFSET = _NODE_HEALTHY_OFFSET + _TIME_BYTES
_RELAY_OFFSET = _CLUSTER_HEALTHY_OFFSET + _TIME_BYTES
_RELAY_KNOWN_OFFSET = _RELAY_OFFSET + 1
_CONTENDED_OFFSET = _RELAY_KNOWN_OFFSET + _TIME_BYTES
_STATE_BYTES = _CONTENDED_OFFSET + _TIME_BYTES


class NodeState(NamedTuple):
    """The state that a running node process publishes to the writers on its machine."""

    barrier: int = 0
    """Tells the processes on this machine whose turn it is to write to the cluster.

    Writers from all nodes wait in one queue, and each gets a ticket number (an etcd revision). A local process may
    write if its number is below `barrier`, because no writer from another node is then ahead of it.
    """
    obstacle: str = ""
    """The reason why the node refuses writes, or empty if it accepts them.

    Messages show it after the node's name, as in "node 2 sees no majority".
    """
    is_full: bool = False
    """True if the node refuses writes because its disk or the cluster's replicated log is full."""
    relay: int = 0
    """The node that commits enqueues and turns in groups, or 0 if there is none. See `relay_calls.py`."""
    relay_known_at: int = 0
    """When the node last checked `relay`, by this machine's monotonic clock."""
    contended_at: int = 0
    """When a process on this machine last found that another node writes too, by the same clock.

    This is the only field that the writers set. It is a hint, which only decides whether they use the relay.
    """


class HealthyTimes(NamedTuple):
    """When this node and the whole cluster were last healthy, which shows how long a problem has lasted.

    The times are saved in a file, so they survive a restart of the node.
    """

    node_at: int
    """When this node last accepted writes."""
    cluster_at: int
    """When this node last saw all three nodes accept writes."""


class NodeFolder:
    """The paths in one node's data folder, and access to its state file."""

    def __init__(self, path: Path, number: int) -> None:
        self.path = path
        self.number = number
        self.replica = path / "copy.db"
        self.etcd = path / "etcd"
        self.etcd_pid = path / "etcd.pid"
        self.etcd_versions = self.etcd / "versions.json"
        self.certificate = path / "node.pem"
        self.authority = path / "authority.pem"
        self.notifier_name = f"cluster:{path.name}"
        self._state_file = path / "state"

    def create(self) -> None:
        """Create the folder so that only its owner can access it and git ignores it."""
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.etcd.mkdir(mode=0o700, exist_ok=True)
        (self.path / ".gitignore").write_text("*\n")

    def state(self) -> NodeState | None:
        """Read the node's state, or return None if no running node holds the lock on the state file."""
        with suppress(OSError), self._state_file.open("rb", buffering=0) as file:
            if not _try_lock(file.fileno(), fcntl.LOCK_SH):
                return _decode_state(file.read(_STATE_BYTES))
            # Unlock explicitly, because closing the file would leave it locked if a forked child has inherited it.
            fcntl.flock(file, fcntl.LOCK_UN)
        return None

    def note_contention(self, now: int) -> None:
        """Set `NodeState.contended_at`. Never raises."""
        with suppress(OSError), self._state_file.open("r+b", buffering=0) as file:
            os.pwrite(file.fileno(), now.to_bytes(_TIME_BYTES), _CONTENDED_OFFSET)

    def healthy_times(self) -> HealthyTimes:
        """Read when this node and the whole cluster were last healthy.

        If a time was never recorded, the node's last start is used instead, or else the creation time of its folder.
        """
        data = b""
        with suppress(OSError):
            data = self._state_file.read_bytes()
        node_at, cluster_at = (
            int.from_bytes(data[offset : offset + _TIME_BYTES]) or self._started_at()
            for offset in (_NODE_HEALTHY_OFFSET, _CLUSTER_HEALTHY_OFFSET)
        )
        return HealthyTimes(node_at, cluster_at)

    def _started_at(self) -> int:
        # The node rewrites `.gitignore` at every start, so the file's modification time is the time of the last start.
        marker = self.path / ".gitignore"
        return (marker if marker.exists() else self.path).stat().st_mtime_ns // 1_000

    @contextmanager
    def locked(self) -> Generator[StateWriter]:
        """Lock the folder for this node process, and yield the writer of its state file.

        Raises Refused if another node process is using the folder.
        """
        self.create()
        descriptor = os.open(self._state_file, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            # Retry the lock for a second, because other processes hold it briefly while they read the state file.
            for _ in range(50):
                if _try_lock(descriptor, fcntl.LOCK_EX):
                    break
                pause(20 * MS)
            else:
                raise Refused(f"Node {self.number} is already running in {self.path}. See: relet cluster health")
            yield StateWriter(descriptor)
        finally:
            os.close(descriptor)


class StateWriter:
    """Updates the state file, whose fields `NodeState` and `HealthyTimes` describe."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self.set_obstacle(NODE_STARTING, is_full=False)
        self.set_barrier(0)
        os.pwrite(descriptor, FORMAT.to_bytes(_FORMAT_BYTES), _FORMAT_OFFSET)  # Writers of 0.9.0 read this.
        self.set_relay(0, 0)
        os.pwrite(descriptor, bytes(_TIME_BYTES), _CONTENDED_OFFSET)

    def set_barrier(self, barrier: int) -> None:
        os.pwrite(self._descriptor, barrier.to_bytes(_BARRIER_BYTES), 0)

    def set_relay(self, node: int, now: int) -> None:
        os.pwrite(self._descriptor, bytes([node]) + now.to_bytes(_TIME_BYTES), _RELAY_OFFSET)

    def set_node_healthy(self, now: int) -> None:
        os.pwrite(self._descriptor, now.to_bytes(_TIME_BYTES), _NODE_HEALTHY_OFFSET)

    def set_cluster_healthy(self, now: int) -> None:
        os.pwrite(self._descriptor, now.to_bytes(_TIME_BYTES), _CLUSTER_HEALTHY_OFFSET)

    def set_obstacle(self, text: str, is_full: bool) -> None:
        data = bytes([is_full]) + text.encode(errors="replace")
        os.pwrite(self._descriptor, data[:_OBSTACLE_BYTES].ljust(_OBSTACLE_BYTES, b"\0"), _BARRIER_BYTES)


def _decode_state(data: bytes) -> NodeState:
    """Decode the state file. A field beyond the end of the file reads as 0."""
    return NodeState(
        barrier=int.from_bytes(data[:_BARRIER_BYTES]),
        obstacle=data[_BARRIER_BYTES + 1 : _FORMAT_OFFSET].partition(b"\0")[0].decode(errors="replace"),
        is_full=any(data[_BARRIER_BYTES : _BARRIER_BYTES + 1]),
        relay=int.from_bytes(data[_RELAY_OFFSET:_RELAY_KNOWN_OFFSET]),
        relay_known_at=int.from_bytes(data[_RELAY_KNOWN_OFFSET:_CONTENDED_OFFSET]),
        contended_at=int.from_bytes(data[_CONTENDED_OFFSET:]),
    )


def _try_lock(descriptor: int, kind: int) -> bool:
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def write_private(file: Path, text: str) -> None:
    """Replace a file, atomically and durably. Only its owner can read it."""
    part = file.with_name(f"{file.name}.part")
    part.unlink(missing_ok=True)
    with os.fdopen(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="utf-8") as stream:
        stream.write(text)
    move_durably(part, file)


def move_durably(source: Path, target: Path) -> None:
    """Rename a file so that its new name and its content survive a power loss. No process may have the file open."""
    _sync(source)
    source.replace(target)
    _sync(target.parent)


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
