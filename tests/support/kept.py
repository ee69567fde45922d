"""Connections to PostgreSQL that serve test after test: a new one reads the catalog and plans each statement, which takes longer
than most tests. Only Relet's own are kept, in this process, and only where the test is not about connections."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any
from weakref import WeakSet

import psycopg
import pytest
from psycopg.pq import PGconn, TransactionStatus

from relet.store.postgres.address import Address
from relet.store.postgres.connection import DeadlineConnection
from relet.store.postgres.wire import Wire

MOST = 8
_AS_NEW = "close all; reset all; unlisten *; select pg_advisory_unlock_all(); discard temp; discard sequences"
_PREPARED = b"select name from pg_prepared_statements"


class KeptConnections:
    """Of one database."""

    def __init__(self) -> None:
        self._idle: list[Any] = []
        self._lent = WeakSet[DeadlineConnection]()
        self._pid = os.getpid()

    @property
    def pids(self) -> list[int]:
        """The server's processes behind those that nobody uses."""
        return [pgconn.backend_pid for pgconn in self._idle]

    @contextmanager
    def serving(self, url: str) -> Iterator[None]:
        """Meanwhile, a connection to exactly this URL is a kept one if there is any, and is kept when it is closed."""
        conninfo, connect, begin = Address.parse(url).conninfo, DeadlineConnection.connect, Wire.__init__

        def lend(wanted: str, **how: Any) -> DeadlineConnection:
            if wanted != conninfo or how != {"autocommit": True, "prepare_threshold": None} or self._pid != os.getpid():
                return connect(wanted, **how)
            self._lent.add(connection := self._taken() or connect(wanted, **how))
            return connection

        def knowing_its_plans(wire: Wire, connection: DeadlineConnection, **how: Any) -> None:
            begin(wire, connection, **how)
            if connection in self._lent:
                wire._kept.update(name.encode() for (name,) in connection.execute(_PREPARED))

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(DeadlineConnection, "connect", lend)
            patch.setattr(DeadlineConnection, "close", lambda connection: self._give_back(connection))  # noqa: PLW0108
            patch.setattr(Wire, "__init__", knowing_its_plans)
            yield
        self._lent.clear()

    def close(self) -> None:
        """End them."""
        while self._idle:
            self._idle.pop().finish()

    def _taken(self) -> DeadlineConnection | None:
        with suppress(IndexError):
            connection = DeadlineConnection(self._idle.pop())
            connection.autocommit, connection.prepare_threshold = True, None
            with suppress(psycopg.Error):  # else a test has ended its process
                connection.execute("")
                return connection
            connection.close()
        return None

    def _give_back(self, connection: DeadlineConnection) -> None:
        """For whoever has had it, it is closed."""
        mine = connection in self._lent and self._pid == os.getpid() and len(self._idle) < MOST
        self._lent.discard(connection)
        if mine and not connection.lock.locked() and connection.pgconn.transaction_status == TransactionStatus.IDLE:
            with suppress(psycopg.Error):
                connection.execute(_AS_NEW)
                kept, connection.pgconn = connection.pgconn, PGconn.connect_start(b"no such option")
                self._idle.append(kept)
        psycopg.Connection.close(connection)
