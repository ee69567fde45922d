"""Reuses PostgreSQL connections from one test to the next.

A new connection reads the catalog and plans each statement, which takes longer than most tests. Only Relet's own
connections in this process are kept, and only for tests that are not about connections.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partialmethod
from typing import Any
from weakref import WeakKeyDictionary

import psycopg
import pytest
from psycopg.pq import PGconn, TransactionStatus

from relet.store.postgres.address import Address
from relet.store.postgres.connection import DeadlineConnection
from relet.store.postgres.wire import Prepared, Wire

MOST = 8
_AS_NEW = "close all; reset all; unlisten *; select pg_advisory_unlock_all(); discard temp; discard sequences"

Plans = dict[bytes, bytes]
"""The statements that are prepared on a connection, by name."""


class KeptConnections:
    """The idle connections to one database."""

    def __init__(self) -> None:
        self._idle: list[tuple[PGconn, Plans]] = []
        self._lent = WeakKeyDictionary[DeadlineConnection, Plans]()
        self._pid = os.getpid()

    @property
    def pids(self) -> list[int]:
        """The pids of the server processes behind the idle connections."""
        return [pgconn.backend_pid for pgconn, _ in self._idle]

    @contextmanager
    def serving(self, url: str) -> Iterator[None]:
        """Within the block, serve connections to exactly this URL from the idle ones, and keep them when they are
        closed.
        """
        conninfo, connect, prepare = Address.parse(url).conninfo, DeadlineConnection.connect, Wire._prepare
        hand_over = DeadlineConnection.hand_over

        def lend(wanted: str, **how: Any) -> DeadlineConnection:
            if wanted != conninfo or how != {"autocommit": True, "prepare_threshold": None} or self._pid != os.getpid():
                return connect(wanted, **how)
            connection, plans = self._taken() or (connect(wanted, **how), {})
            self._lent[connection] = plans
            return connection

        def prepare_once(wire: Wire, statement: Prepared) -> None:
            plans = self._lent.get(wire.connection, {})
            # The statement was prepared for another schema.
            if plans.get(statement.name, statement.sql) != statement.sql:
                wire.command(b'deallocate "%s"' % statement.name)
                del plans[statement.name]
            if statement.name not in plans:
                prepare(wire, statement)
                plans[statement.name] = statement.sql
            wire._prepared_names.add(statement.name)

        def keep_plans(connection: DeadlineConnection) -> DeadlineConnection:
            successor = hand_over(connection)
            if connection in self._lent:
                self._lent[successor] = self._lent.pop(connection)
            return successor

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(DeadlineConnection, "connect", lend)
            patch.setattr(DeadlineConnection, "close", partialmethod(_close, self))
            patch.setattr(DeadlineConnection, "hand_over", keep_plans)
            patch.setattr(Wire, "_prepare", prepare_once)
            yield
        self._lent.clear()

    def close(self) -> None:
        """Close all idle connections."""
        while self._idle:
            self._idle.pop()[0].finish()

    def _taken(self) -> tuple[DeadlineConnection, Plans] | None:
        with suppress(IndexError):
            pgconn, plans = self._idle.pop()
            connection = DeadlineConnection(pgconn)
            connection.autocommit, connection.prepare_threshold = True, None
            with suppress(psycopg.Error):  # A test may have ended the connection's server process.
                connection.execute("")
                return connection, plans
            connection.close()
        return None

    def keep(self, connection: DeadlineConnection) -> None:
        """Keep the underlying connection if it can be reused. To its previous user, it looks closed."""
        plans = self._lent.pop(connection, None)
        if plans is None or self._pid != os.getpid() or len(self._idle) >= MOST or connection.lock.locked():
            return
        if connection.pgconn.transaction_status == TransactionStatus.IDLE:
            with suppress(psycopg.Error):
                connection.execute(_AS_NEW)
                pgconn, connection.pgconn = connection.pgconn, PGconn.connect_start(b"no such option")
                self._idle.append((pgconn, plans))


def _close(connection: DeadlineConnection, kept: KeptConnections) -> None:
    kept.keep(connection)
    psycopg.Connection.close(connection)
