"""A primary and its synchronous standby, behind an address that can be moved as a DNS name can."""

import ctypes
import socket
import struct
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import psycopg

from tests.failover.patroni import free_ports
from tests.support.postgres import PostgresServer, choose_launch
from tests.support.waiting import until

SO_ATTACH_FILTER, SO_DETACH_FILTER = 26, 27
DROP_EVERY_PACKET = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
"""A socket filter of Linux with the one instruction `return 0`."""


class Address:
    """Forwards each new connection to the port `target`. An open connection stays with its server."""

    def __init__(self, target: int) -> None:
        self.target = target
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._sockets: list[socket.socket] = []
        self._clients: list[socket.socket] = []
        self._silent: set[socket.socket] = set()
        threading.Thread(target=self._accept, daemon=True).start()

    def fall_silent(self) -> None:
        """Drop all packets: those of the open connections for ever, and those of new ones until `move_to`."""
        for side in (self._listener, *self._clients):
            self._silent.add(side)
            side.setsockopt(
                socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(DROP_EVERY_PACKET))
            )

    def move_to(self, target: int) -> None:
        self.target = target
        if self._listener in self._silent:
            self._listener.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)

    def close(self) -> None:
        for side in (self._listener, *self._sockets):
            with closing(side), suppress(OSError):
                side.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                try:
                    server = socket.create_connection(("127.0.0.1", self.target))
                except OSError:
                    client.close()
                    continue
                self._clients.append(client)
                self._sockets += [client, server]
                for source, sink in (client, server), (server, client):
                    source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._carry, args=(source, sink), daemon=True).start()

    def _carry(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while (data := source.recv(65536)) and sink not in self._silent:
                sink.sendall(data)
        if sink not in self._silent:
            with suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)


class Pair:
    """The two servers. `old` begins as the primary."""

    def __init__(self, old: PostgresServer, new: PostgresServer, address: Address) -> None:
        self.old = old
        self.new = new
        self.address = address
        self.primary = old

    def url(self, database: str) -> str:
        return f"postgresql://postgres@127.0.0.1:{self.address.port}/{database}"

    def promote(self) -> None:
        assert run(self.new, "select pg_promote()") == [(True,)]
        self.primary = self.new

    def await_standby(self) -> None:
        until(lambda: run(self.old, "select from pg_stat_replication where flush_lsn = pg_current_wal_flush_lsn()"))


def run(server: PostgresServer, statement: str) -> list[tuple[object, ...]]:
    with psycopg.connect(server.admin_url, autocommit=True) as admin:
        cursor = admin.execute(statement.encode())
        return cursor.fetchall() if cursor.description is not None else []


def start_as_standby(server: PostgresServer, primary: PostgresServer) -> None:
    (server.home / "data/standby.signal").touch()
    with (server.home / "data/postgresql.conf").open("a") as conf:
        conf.write(f"primary_conninfo = 'host=127.0.0.1 port={primary.port} user=postgres'\n")
    server.start()


@contextmanager
def server_pair() -> Iterator[Pair]:
    home = Path(tempfile.mkdtemp(prefix="relet-pg-"))
    launch = choose_launch(home)
    with (
        PostgresServer(home, launch, free_ports(1)[0]) as new,
        PostgresServer.launch(settings={"fsync": "off", "wal_keep_size": "256MB"}) as old,
        closing(Address(old.port)) as address,
    ):
        with new.log.open("ab") as log:
            copy = ["pg_basebackup", "-d", old.admin_url, "-D", str(home / "data"), "--checkpoint=fast", "--no-sync"]
            assert launch.popen(copy, home, log).wait() == 0, new.log.read_text()
        start_as_standby(new, old)
        run(old, "alter system set synchronous_standby_names = '*'")
        run(old, "select pg_reload_conf()")
        until(lambda: run(old, "select from pg_stat_replication where sync_state = 'sync'"))
        yield Pair(old, new, address)
