"""Enqueue jobs through the caller's sqlite3 or apsw connection to the store's own file."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Any

import apsw

from relet.errors import UsageError
from relet.store.db.db_connection import Params
from relet.store.external_tx.connection import NO_TRANSACTION_ADVICE, Endpoint, Engine


class SqliteConnection:
    """Adapts a sqlite3 or apsw connection, whose interfaces are nearly the same."""

    engine: Engine = "sqlite"
    after_commit = None
    endpoint = Endpoint("", "", "", "")

    def __init__(self, connection: sqlite3.Connection | apsw.Connection) -> None:
        self._connection: Any = connection

    @property
    def in_transaction(self) -> bool:
        return self._connection.in_transaction

    def require_transaction(self) -> None:
        if self.in_transaction:
            return
        # The `autocommit` attribute exists since Python 3.12. When it is True, `commit()` does nothing.
        autocommit = getattr(self._connection, "autocommit", None) is True
        if autocommit or isinstance(self._connection, apsw.Connection) or self._connection.isolation_level is None:
            raise UsageError(
                "The SQLite connection passed as tx has no open transaction, so a rollback would not remove the job. "
                f"Nothing was written. {NO_TRANSACTION_ADVICE}"
            )
        # sqlite3 begins a transaction before a write, but not before a savepoint.
        # A savepoint outside of a transaction would commit as soon as it is released.
        self._connection.execute("begin immediate")

    def execute(self, sql: str, params: Params) -> Iterable[Iterable[Any]]:
        cursor = self._connection.cursor()
        if isinstance(cursor, sqlite3.Cursor):
            cursor.row_factory = None
        return cursor.execute(sql, params).fetchall()

    def execute_each(self, sql: str, rows: Sequence[Params]) -> None:
        self._connection.executemany(sql, rows)
