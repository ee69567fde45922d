"""The entry point of the node process, which starts the node's threads, its HTTPS server and its etcd."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from shutil import copyfileobj
from socketserver import ThreadingTCPServer
from tempfile import NamedTemporaryFile
from threading import BoundedSemaphore, Event
from typing import Any, cast

import apsw
import msgspec

from relet.errors import StoreError, StoreUnavailable
from relet.runtime.clock import MS, SECOND, SystemClock
from relet.runtime.events import Emitter
from relet.runtime.threads import Thread
from relet.store.cluster.certificates import issue_certificate
from relet.store.cluster.channel import tls_context
from relet.store.cluster.config import Cluster, NodeAddress
from relet.store.cluster.etcd_process import find_etcd
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.log_files import LogQuery, read_logs
from relet.store.cluster.node.etcd_supervisor import EtcdMaintenance, keep_etcd_running
from relet.store.cluster.node.follower import Follower
from relet.store.cluster.node.monitor import ClockCheck, Monitor
from relet.store.cluster.node.periodic import ROUND_US, PeriodicTasks
from relet.store.cluster.node.ports import unreachable_ports
from relet.store.cluster.node.relay_server import RelayServer
from relet.store.cluster.node.state import NodeContext, WriterQueue
from relet.store.cluster.open import open_connection
from relet.store.cluster.relay_calls import MAX_CALL_BYTES, RELAY_PATH
from relet.store.cluster.replica import Damaged, connect
from relet.store.sqlite.open import refuse_network

# ── The process ──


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
        relay = RelayServer(open_connection(cluster, folder, node.clock), folder.notifier_name, stop)
        with NodeServer(node, relay) as server:
            node.emit("node.started", address=str(cluster.addresses[node.number]), folder=str(folder.path))
            loops = (
                (server.handle_request, 0),
                (relay.step, 0),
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


# ── The HTTPS server ──


TIMEOUT_S = 30
MAX_RELAY_CONNECTIONS = 256
"""Each stays open, with a thread and a file descriptor. The callers beyond these write by themselves."""


class NodeServer(ThreadingTCPServer):
    """An HTTPS server that accepts only clients with a certificate from the cluster's authority.

    It serves the node's status, its logs and snapshots of its replica. `peers.py` is the client. It also takes the
    calls for the relay.
    """

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 64

    def __init__(self, node: NodeContext, relay: RelayServer) -> None:
        """Listen on the node's port. Raises StoreUnavailable if the port is in use."""
        address = node.cluster.addresses[node.number].listen_address
        self.node = node
        self.relay = relay
        self.relay_connections = BoundedSemaphore(MAX_RELAY_CONNECTIONS)
        self.address_family = address.family
        self._tls = tls_context(node.folder, server=True)
        try:
            super().__init__(address, _Handler)
        except OSError as error:
            raise StoreUnavailable(
                f"Node {node.number} cannot listen on port {address.port} of {address.host}: {error.strerror}. "
                "Stop the program that uses it, which may be the node of an earlier cluster."
            ) from None

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Do the TLS handshake in the request's own thread, so that a silent client blocks no other request."""
        request.settimeout(TIMEOUT_S)
        with suppress(OSError), self._tls.wrap_socket(request, server_side=True) as secured:
            super().finish_request(secured, client_address)


class _Handler(BaseHTTPRequestHandler):
    disable_nagle_algorithm = True
    error_message_format = "%(explain)s"
    _is_relay_connection = False

    def do_POST(self) -> None:
        node = cast("NodeServer", self.server).node
        length = self.headers.get("Content-Length", "0")
        if not length.isdecimal() or len(length) > 9 or int(length) > MAX_CALL_BYTES:
            self.send_error(413)
            return
        # Read the body even if it is not needed. Closing a socket with unread data could discard the response.
        body = self.rfile.read(int(length))
        if self.path == RELAY_PATH:
            self._relay(body)
        elif self.path == "/status":
            self._send_json(msgspec.structs.replace(node.status, now=node.clock.now()))
        elif self.path == "/logs":
            self._send_json(read_logs(node.folder, msgspec.json.decode(body, type=LogQuery)))
        elif self.path == "/ports":
            self._send_json(unreachable_ports(msgspec.json.decode(body, type=NodeAddress)))
        elif self.path == "/copy" and node.status.applied is not None:
            self._send_replica(node.folder.replica)
        else:
            self.send_error(404)

    def _relay(self, body: bytes) -> None:
        server = cast("NodeServer", self.server)
        self._is_relay_connection = self._is_relay_connection or server.relay_connections.acquire(blocking=False)
        if not self._is_relay_connection:
            self.send_error(503)
            return
        reply = server.relay.answer(body)
        # Send one packet, and keep the connection for the caller's next call.
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(reply), reply))
        self.close_connection = False

    def finish(self) -> None:
        if self._is_relay_connection:
            cast("NodeServer", self.server).relay_connections.release()
        super().finish()

    def _send_json(self, value: object) -> None:
        body = msgspec.json.encode(value)
        self._send_headers(len(body))
        self.wfile.write(body)

    def _send_replica(self, file: Path) -> None:
        with NamedTemporaryFile(dir=file.parent, suffix=".part") as snapshot:
            try:
                with closing(connect(file)) as driver:
                    driver.execute("vacuum into ?", (snapshot.name,))
            except apsw.Error as error:
                self.send_error(503, explain=str(error))
                return
            self._send_headers(Path(snapshot.name).stat().st_size)
            copyfileobj(snapshot, self.wfile)

    def _send_headers(self, length: int) -> None:
        self.send_response_only(200)
        self.send_header("Content-Length", str(length))
        self.end_headers()

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002  the name in the base class
        """Log nothing, because the client reports failed requests."""
