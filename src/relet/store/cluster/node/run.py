"""The entry point of the node process, which starts the node's threads and its etcd."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from threading import Event

import apsw

from relet.errors import StoreError
from relet.runtime.clock import MS, SECOND, SystemClock
from relet.runtime.events import Emitter
from relet.runtime.threads import Thread
from relet.store.cluster.certificates import issue_certificate
from relet.store.cluster.config import Cluster
from relet.store.cluster.etcd_process import find_etcd
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.node.clock_check import ClockCheck
from relet.store.cluster.node.etcd_maintenance import EtcdMaintenance
from relet.store.cluster.node.etcd_supervisor import keep_etcd_running
from relet.store.cluster.node.follower import Follower
from relet.store.cluster.node.monitor import Monitor
from relet.store.cluster.node.periodic import ROUND_US, PeriodicTasks
from relet.store.cluster.node.server import NodeServer
from relet.store.cluster.node.state import NodeContext
from relet.store.cluster.node.writer_queue import WriterQueue
from relet.store.cluster.replica import Damaged
from relet.store.sqlite.open import refuse_network


def run_node(cluster: Cluster, version: str, emit: Emitter, stop: Event) -> None:
    """Run this machine's node until `stop` is set, after which the process must exit.

    Raises UsageError, Refused or StoreError.
    """
    find_etcd()
    folder = cluster.folder(cluster.local_node())
    refuse_network(folder.replica, cluster.url(folder.number))
    errors: list[Exception] = []
    with folder.locked() as state:
        for leftover in folder.path.glob("*.part*"):
            leftover.unlink()
        issue_certificate(cluster, folder)
        node = NodeContext(cluster, folder, state, SystemClock(), emit)
        node.update_status(version=version)
        writer_queue = WriterQueue(node.number, node.clock)
        with NodeServer(node) as server:
            node.emit("node.started", address=str(cluster.addresses[node.number]), folder=str(folder.path))
            loops = (
                (server.handle_request, 0),
                (Follower(node, writer_queue).step, 50 * MS),
                (Monitor(node, writer_queue).step, 500 * MS),
                (PeriodicTasks(node).step, ROUND_US),
                (ClockCheck(node).step, 500 * MS),
                (EtcdMaintenance(node).step, SECOND),
            )
            for step, pause_us in loops:
                Thread(target=_run_loop, args=(step, pause_us, stop, errors), daemon=True).start()
            keep_etcd_running(node, stop)
    if errors:
        raise errors[0]


def _run_loop(step: Callable[[], None], pause_us: int, stop: Event, errors: list[Exception]) -> None:
    try:
        while not stop.is_set():
            # Retry after etcd and database errors without logging them. The node's other threads report their causes.
            with suppress(NoAnswer, StoreError, Damaged, apsw.Error):
                step()
            stop.wait(pause_us / SECOND)
    except Exception as error:  # noqa: BLE001  A node that has lost a thread must exit and be restarted.
        if not stop.is_set():
            errors.append(error)
            stop.set()
