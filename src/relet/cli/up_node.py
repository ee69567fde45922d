"""The node of a cluster as a child of `relet up`. It is no slot: a reload leaves it alone, and it ends after the workers."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from threading import Event, Thread

from relet.cli.console import Printer
from relet.store.cluster.config import locate
from relet.store.cluster.etcd_process import find_etcd
from relet.store.cluster.local import NodeProcess


@contextmanager
def keeping_node(url: str, printer: Printer) -> Generator[None]:
    """Within the block this machine's node is started whenever it does not run. Raises SettingsError."""
    cluster, done = locate(url), Event()
    folder = cluster.folder(cluster.local_node())
    if folder.state() is None:
        find_etcd()

    def keep() -> None:
        while not done.is_set():
            if folder.state() is None:
                child = NodeProcess(cluster.url(folder.number), lambda line: printer.line("node", line.encode()))
                while child.is_running and not done.wait(0.1):
                    pass
                child.stop()
            done.wait(1)

    keeper = Thread(target=keep, daemon=True)
    keeper.start()
    try:
        yield
    finally:
        done.set()
        keeper.join()
