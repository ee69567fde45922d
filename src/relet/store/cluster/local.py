"""Run cluster nodes as child processes: one for `relet up`, or all three on this machine for demos and tests."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Self, TypeVar

from relet.errors import StoreUnavailable
from relet.runtime.clock import MS, SECOND, SystemClock, jitter, pause
from relet.runtime.cluster_file import FILE, TABLE
from relet.runtime.threads import Thread
from relet.store.cluster import maintenance, members
from relet.store.cluster.certificates import client_tls_context
from relet.store.cluster.config import NODES, locate, read
from relet.store.cluster.peers import NodeStatus, fetch_statuses

T = TypeVar("T")

READY_TIMEOUT_US = 120 * SECOND


class NodeProcess:
    """A `relet cluster node` child process. It receives no signals from the terminal, and exits with its parent."""

    def __init__(self, url: str, on_line: Callable[[str], None], prefix: Sequence[str] = ()) -> None:
        """Start the node. `prefix` is a wrapper command, for example one that enters a network namespace."""
        self.process = subprocess.Popen(
            [*prefix, sys.executable, "-m", "relet", "cluster", "node", "--url", url, "--until-eof"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        self._reader = Thread(target=self._read_output, args=(on_line,), daemon=True)
        self._reader.start()

    def _read_output(self, on_line: Callable[[str], None]) -> None:
        for line in self.process.stdout or ():
            on_line(line.decode(errors="replace").rstrip())

    @property
    def is_running(self) -> bool:
        return self._reader.is_alive()

    def stop(self) -> None:
        """Stop the node gracefully, and kill it if it has not exited after ten seconds."""
        with self.process as process:
            assert process.stdin is not None
            process.stdin.close()
            process.terminate()
            self._reader.join(10)
            process.kill()
            self._reader.join()


class LocalCluster:
    """A cluster of three nodes on the loopback interface.

    with LocalCluster(folder) as nodes:  # All three nodes accept writes here.
        app = App(nodes.url(2))
        nodes.kill(nodes.leader())
    """

    def __init__(
        self, folder: Path, on_line: Callable[[int, str], None] = lambda _node, _line: None, source: Path | None = None
    ) -> None:
        """Create a new cluster in `folder`, from the database `source` if one is given. No node is started yet."""
        self.cluster = members.plan(folder / FILE, free_addresses(), TABLE)
        members.create_first_node(self.cluster, source)
        self.cluster.write()
        self.reload()
        self.running: dict[int, NodeProcess] = {}
        self._on_line = on_line

    def __enter__(self) -> Self:
        try:
            for node in NODES:
                self.start(node)
            self.wait()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def reload(self) -> None:
        """Read `cluster.toml` again, for example after `relet cluster init` has replaced the cluster."""
        self.cluster = read(self.cluster.file, NODES[0])
        self.url = self.cluster.url
        self.folder = self.cluster.folder
        self._tls = client_tls_context(self.cluster)

    def close(self) -> None:
        """Kill all nodes. Their folders are kept."""
        self.kill(*self.running)

    def start(self, node: int, prefix: Sequence[str] = ()) -> None:
        """Start a node unless it is already running. Does not wait until it is ready."""
        if node not in self.running:
            self.running[node] = NodeProcess(self.url(node), partial(self._on_line, node), prefix)

    def stop(self, node: int) -> None:
        """Stop a node gracefully."""
        self.running.pop(node).stop()

    def kill(self, *nodes: int) -> None:
        """Send SIGKILL to these nodes and their etcd processes, all at once."""
        for node in nodes:
            self._signal(node, signal.SIGKILL)
        for node in nodes:
            self.stop(node)
            self.folder(node).etcd_pid.unlink(missing_ok=True)

    def kill_etcd(self, node: int) -> None:
        """Send SIGKILL to a node's etcd only. The node restarts it."""
        self._signal_etcd(node, signal.SIGKILL)

    def freeze(self, node: int) -> None:
        """Send SIGSTOP to a node and its etcd, so that the other nodes see an unresponsive machine."""
        self._signal(node, signal.SIGSTOP)

    def thaw(self, node: int) -> None:
        self._signal(node, signal.SIGCONT)

    def lose_disk(self, node: int) -> None:
        """Kill a node, and delete its folder."""
        self.kill(*self.running.keys() & {node})
        shutil.rmtree(self.folder(node).path)

    def replace(self, node: int) -> None:
        """Remove a node from the cluster so that it can rejoin with an empty folder, as `relet cluster replace` does.

        This first waits until the other two nodes are ready.
        """
        self.wait(*(other for other in NODES if other != node))
        members.remove_member(self.cluster, node)

    def statuses(self, *nodes: int) -> dict[int, NodeStatus]:
        """Return the status of the given nodes, by default all started ones. Nodes that do not reply are omitted."""
        return fetch_statuses(self.cluster, self._tls, nodes or sorted(self.running))

    def leader(self) -> int:
        """Wait until a node is the leader, and return its number."""
        return self._until(lambda: next((node for node, status in self.statuses().items() if status.is_leader), None))

    def wait(self, *nodes: int) -> None:
        """Wait until the given nodes, by default all started ones, have caught up and accept writes.

        Raises StoreUnavailable if that takes too long or a node exits.
        """
        self._until(lambda: sum(map(_is_ready, self.statuses(*nodes).values())) == len(nodes or self.running))

    def compare(self) -> dict[int, str]:
        """Return a hash of each running node's copy of the database, all taken after the same replicated write."""
        return maintenance.compare(locate(self.url(self.leader())))[1]

    def _until(self, poll: Callable[[], T | None]) -> T:
        clock = SystemClock()
        deadline = clock.steady() + READY_TIMEOUT_US
        while not (result := poll()):
            if clock.steady() > deadline or not all(member.is_running for member in self.running.copy().values()):
                summary = "; ".join(
                    f"node {node} {member.obstacle or 'is running'}" for node, member in self.statuses().items()
                )
                raise StoreUnavailable(f"The local cluster did not become ready: {summary or 'no node responds'}.")
            pause(200 * MS)
        return result

    def _signal(self, node: int, signal_number: int) -> None:
        if self.running[node].is_running:
            self._signal_etcd(node, signal_number)
            self.running[node].process.send_signal(signal_number)

    def _signal_etcd(self, node: int, signal_number: int) -> None:
        with suppress(OSError, ValueError):
            os.kill(int(self.folder(node).etcd_pid.read_text()), signal_number)


def _is_ready(status: NodeStatus) -> bool:
    caught_up = status.synced is not None and (status.applied or 0) >= max(status.head, 1)
    return caught_up and status.has_majority and not status.obstacle


def free_addresses() -> list[str]:
    """Return free loopback addresses for three nodes.

    The ports are below the kernel's ephemeral range, so that they stay free while a node is down.
    """
    for first in jitter().sample(range(20_000, 32_000, 10), 100):
        with suppress(OSError), ExitStack() as held:
            for port in range(first, first + 9):
                held.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return [f"127.0.0.1:{port}" for port in range(first, first + 9, 3)]
    raise StoreUnavailable("A local cluster needs nine consecutive free ports on 127.0.0.1, and none were found.")
