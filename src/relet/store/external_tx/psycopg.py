"""Enqueue jobs through the caller's psycopg 3 connection, blocking or async."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import nullcontext, suppress
from functools import cache
from typing import Any, Generic, TypeVar

from psycopg import AsyncConnection, AsyncCursor, Connection, Cursor, Error
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from relet.errors import UsageError
from relet.store.db.db_connection import Params
from relet.store.db.statements import rename
from relet.store.external_tx.connection import NO_TRANSACTION_ADVICE, AfterCommit, Endpoint, Engine, driver_endpoint

C = TypeVar("C", bound=Connection[Any] | AsyncConnection[Any])


@cache
def _with_psycopg_placeholders(sql: str) -> bytes:
    return rename(sql.replace("%", "%%"), lambda name: f"%({name})s").encode()


class _PsycopgAdapter(Generic[C]):
    """The base of both psycopg adapters. psycopg begins a transaction implicitly, unless it is in autocommit mode."""

    engine: Engine = "postgres"

    def __init__(self, connection: C) -> None:
        self._connection = connection

    @property
    def endpoint(self) -> Endpoint:
        return driver_endpoint(self._connection)

    @property
    def in_transaction(self) -> bool:
        return self._connection.pgconn.transaction_status != TransactionStatus.IDLE

    @property
    def _is_pipelined(self) -> bool:
        """Whether the connection is in psycopg's pipeline mode.

        In that mode, results arrive only when a `pipeline()` block ends. To get them at once, Relet runs its statement
        in a nested block.
        """
        return bool(self._connection.pgconn.pipeline_status)

    def require_transaction(self) -> None:
        if self._connection.autocommit and not self.in_transaction:
            raise UsageError(
                "The psycopg connection passed as tx is in autocommit mode and has no open transaction, so a rollback "
                f"would not remove the job. Nothing was written. {NO_TRANSACTION_ADVICE}"
            )


class PsycopgConnection(_PsycopgAdapter[Connection[Any]]):
    """Adapts a blocking psycopg connection. `django` is the Django connection that wraps it, if there is one."""

    def __init__(self, connection: Connection[Any], django: Any = None) -> None:
        super().__init__(connection)
        self._django = django

    @property
    def after_commit(self) -> AfterCommit | None:
        # Django's `on_commit` works only inside an atomic() block that was entered with autocommit on.
        django = self._django
        return self._on_commit if django is not None and django.in_atomic_block and django.commit_on_exit else None

    def _on_commit(self, sql: str, params: Params) -> None:
        def wake_workers() -> None:
            with suppress(Error):
                self.execute(sql, params)

        self._django.on_commit(wake_workers)

    def execute(self, sql: str, params: Params) -> Iterable[Iterable[Any]]:
        with Cursor(self._connection, row_factory=tuple_row) as cursor:
            with self._connection.pipeline() if self._is_pipelined else nullcontext():
                cursor.execute(_with_psycopg_placeholders(sql), params)
            return cursor.fetchall() if cursor.rownumber is not None else []

    def execute_each(self, sql: str, rows: Sequence[Params]) -> None:
        with Cursor(self._connection, row_factory=tuple_row) as cursor:
            cursor.executemany(_with_psycopg_placeholders(sql), rows)


class PsycopgAsyncConnection(_PsycopgAdapter[AsyncConnection[Any]]):
    async def execute(self, sql: str, params: Params) -> Iterable[Iterable[Any]]:
        async with AsyncCursor(self._connection, row_factory=tuple_row) as cursor:
            async with self._connection.pipeline() if self._is_pipelined else nullcontext():
                await cursor.execute(_with_psycopg_placeholders(sql), params)
            return await cursor.fetchall() if cursor.rownumber is not None else []

    async def execute_each(self, sql: str, rows: Sequence[Params]) -> None:
        async with AsyncCursor(self._connection, row_factory=tuple_row) as cursor:
            await cursor.executemany(_with_psycopg_placeholders(sql), rows)
