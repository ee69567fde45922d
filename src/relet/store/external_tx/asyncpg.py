"""Enqueue jobs through the caller's asyncpg connection or pool proxy."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

from relet.errors import UsageError
from relet.store.db.db_connection import Params
from relet.store.db.statements import parameters, rename
from relet.store.external_tx.connection import IDENTITY_SQL, NO_TRANSACTION_ADVICE, Endpoint, Engine, driver_endpoint


@cache
def _numbered(sql: str) -> tuple[str, tuple[str, ...]]:
    names = tuple(parameters(sql))
    placeholders = {name: f"${number}" for number, name in enumerate(names, 1)}
    return rename(sql, placeholders.__getitem__), names


class AsyncpgConnection:
    """Adapts an asyncpg connection, which commits each statement separately unless a transaction is open."""

    engine: Engine = "postgres"

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    @property
    def endpoint(self) -> Endpoint:
        return driver_endpoint(self._connection)

    def require_transaction(self) -> None:
        if not self._connection.is_in_transaction():
            raise UsageError(
                "The asyncpg connection passed as tx has no open transaction, so a rollback would not remove the job. "
                f"Nothing was written. {NO_TRANSACTION_ADVICE} To begin one, use: async with connection.transaction()"
            )

    async def execute(self, sql: str, params: Params) -> Iterable[Iterable[Any]]:
        text, names = _numbered(sql)
        if not names and sql != IDENTITY_SQL:
            await self._connection.execute(text)
            return []
        return await self._connection.fetch(text, *[params[name] for name in names])

    async def execute_each(self, sql: str, rows: Sequence[Params]) -> None:
        text, names = _numbered(sql)
        await self._connection.executemany(text, [[row[name] for name in names] for row in rows])
