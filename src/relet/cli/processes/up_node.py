"""Run this machine's node of the cluster store (Relet's replicated database) as a child process of `relet up`.

Unlike the supervised programs, the node is not restarted by a reload. It stops only after the workers have stopped.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager, suppress
from threading import Event

from relet.cli.output import Output
from relet.cli.processes.up_status import ConsolePrinter
from relet.errors import StoreError
from relet.runtime.clock import MS, SystemClock, pause
from relet.runtime.threads import Thread
from relet.store.cluster.config import Cluster, locate
from relet.store.cluster.etcd_process import find_etcd
from relet.store.cluster.local import NodeProcess
from relet.store.cluster.open import local_connection


@contextmanager
def keep_node_running(url: str, printer: ConsolePrinter) -> Generator[None]:
    """Keep this machine's node running during the block, by starting it whenever it is down. Raises SettingsError."""
    cluster = locate(url)
    done = Event()
    folder = cluster.folder(cluster.local_node())
    if folder.state() is None:
        find_etcd()

    def keep_running() -> None:
        while not done.is_set():
            if folder.state() is None:
                child = NodeProcess(cluster.url(folder.number), lambda line: printer.line("node", line.encode()))
                while child.is_running and not done.wait(0.1):
                    pass
                child.stop()
            done.wait(1)

    thread = Thread(target=keep_running, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def wait_until_joined(url: str, out: Output, timeout_us: int | None) -> None:
    """Wait until this cluster node has connected to another node for the first time.

    Workers and the web server would fail if they started earlier. With a `timeout_us` of None, wait indefinitely.
    """
    cluster = locate(url)
    clock = SystemClock()
    if _has_joined(cluster):
        return
    out.info(
        f"workers start when node {cluster.local_folder().number} has connected to another node: run `relet up` there too"
    )
    started_at = clock.steady()
    while not _has_joined(cluster) and (timeout_us is None or clock.steady() - started_at < timeout_us):
        pause(250 * MS)


def _has_joined(cluster: Cluster) -> bool:
    with suppress(StoreError), local_connection(cluster) as link:
        return link.position().number > 0
    return False
