"""The table `jobs_outbox` in the application's database, which holds enqueues and events until a worker relays them.

No statement here takes a lock beyond its own row, so a relay never holds up the application.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing, nullcontext, suppress
from functools import partial
from threading import RLock
from typing import Any, NamedTuple, TypeVar

import msgspec

from relet.errors import UsageError
from relet.formats.envelope import missing_key_error
from relet.job.job import NewBatch, NewJob
from relet.runtime.clock import MINUTE, SECOND, Clock, Ids
from relet.store.external_tx import receipts
from relet.store.external_tx.application import ApplicationDatabase, Sql, atomic_transaction, listed, storable_json
from relet.store.external_tx.background import BackgroundConnector, DatabaseSilent
from relet.store.external_tx.connection import ExternalConnection
from relet.store.external_tx.encryption import is_marked
from relet.store.external_tx.session_settings import switched
from relet.store.external_tx.transactions import MakeScript, Transactions, kind_of
from relet.store.port.flows import NewEvent
from relet.store.port.inbox import OutboxEntry
from relet.store.port.values import Enqueued

T = TypeVar("T")

TABLE = receipts.OUTBOX_TABLE
TOKEN_CHARS = 32
VERSION = 1
"""The format of a row's body. A worker leaves the rows of other versions alone."""
PEEK_PAUSE_US = MINUTE
PEEK_TIMEOUT_US = 2 * SECOND

_COPIES = f"""
select quote_ident(n.nspname), r.oid is not null
from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = c.relnamespace
left join pg_catalog.pg_class r on r.relnamespace = n.oid and r.relname = '{receipts.TABLE}'
where c.relname = '{TABLE}' and c.relkind = 'r' and not pg_table_is_visible(c.oid)
  and has_schema_privilege(n.oid, 'usage') and has_table_privilege(c.oid, 'insert')
order by n.nspname
"""
"""Lists the other schemas with an outbox that this role can write to, and whether each has receipts too."""


class OutboxRow(NamedTuple):
    """A row of the table."""

    id: int
    token: str
    """Identifies the row in the store. An id would not, because MySQL and SQLite may use it again."""
    version: int
    made_at: int
    body: str
    """An `OutboxEntry` as JSON, which is encrypted if the setting `keys` is given."""


def read_rows(sql: Sql, name: str, after_id: int, limit: int) -> list[OutboxRow]:
    """Return the first rows after an id."""
    statement = (
        f"select {', '.join(OutboxRow._fields)} from {TABLE} where name = :name and id > :after_id "
        f"order by id limit {limit}"
    )
    return [OutboxRow(*row) for row in sql.rows(statement, name=name, after_id=after_id)]


def count_rows(sql: Sql, name: str, last_id: int) -> int:
    """Return the number of rows up to an id."""
    statement = f"select count(*) from {TABLE} where name = :name and id <= :last_id"
    return sql.rows(statement, name=name, last_id=last_id)[0][0]


def delete_rows(sql: Sql, rows: Sequence[OutboxRow]) -> None:
    for group in sql.in_groups(rows):
        id_marks, ids = listed("id", [row.id for row in group])
        token_marks, tokens = listed("token", [row.token for row in group])
        sql.run(f"delete from {TABLE} where id in ({id_marks}) and token in ({token_marks})", **ids, **tokens)


def find_unread_copy(sql: Sql) -> str | None:
    """Return the name of an outbox in another PostgreSQL schema that no worker has ever read, or None."""
    if sql.vendor != "postgresql":
        return None
    for schema, has_receipts in sql.rows(_COPIES):
        if not (has_receipts and receipts.has_owner(sql, schema)):
            return f"{schema}.{TABLE}"
    return None


def peek(database: ApplicationDatabase, start_at: int, end_at: int, cap: int) -> tuple[int, int]:
    """Count up to `cap` committed rows that were made between two times. Return that and the oldest one's time.

    This uses a new connection, so any thread may call it. If the database does not answer quickly, the count is 0. It
    is then left alone for a while, because every further call would leave another thread and connection waiting.
    """
    if database.is_peek_paused():
        return 0, 0
    statement = (
        f"select count(*), coalesce(min(made_at), 0) from (select made_at from {TABLE} "
        f"where name = :name and made_at between :start_at and :end_at order by id limit {cap}) as first_rows"
    )
    # The workers report an outbox that they cannot read.
    with suppress(Exception), closing(BackgroundConnector(database, PEEK_TIMEOUT_US)) as connector:
        try:
            with connector.connect() as sql:
                return tuple(sql.rows(statement, name=database.name, start_at=start_at, end_at=end_at)[0])
        except DatabaseSilent as silence:
            database.is_peek_paused = partial(silence.is_current, PEEK_PAUSE_US)
    return 0, 0


class OutboxTransactions(Transactions):
    """Writes jobs and events to the outbox if the caller's transaction is on a named database that is not the store."""

    def __init__(
        self,
        url: str,
        clock: Clock,
        open_store: Callable[[], object],
        keys: str,
        databases: Sequence[ApplicationDatabase],
    ) -> None:
        super().__init__(url, clock, open_store, keys)
        self._databases = databases
        self._ids = Ids(clock)
        self._unencrypted: set[ApplicationDatabase] = set()
        """The databases in which this process, having no keys, has found that it may write plain text."""

    def enqueue(self, tx: Any, jobs: Sequence[NewJob], batches: Sequence[NewBatch] = ()) -> list[Enqueued]:
        if self._put(tx, OutboxEntry(list(jobs), list(batches))):
            return [Enqueued(job.id, True) for job in jobs]
        return super().enqueue(tx, jobs, batches)

    async def aenqueue(self, tx: Any, jobs: Sequence[NewJob], batches: Sequence[NewBatch] = ()) -> list[Enqueued]:
        if await self._aput(tx, OutboxEntry(list(jobs), list(batches))):
            return [Enqueued(job.id, True) for job in jobs]
        return await super().aenqueue(tx, jobs, batches)

    def emit(self, tx: Any, event: NewEvent) -> int:
        return 0 if self._put(tx, OutboxEntry(event=event)) else super().emit(tx, event)

    async def aemit(self, tx: Any, event: NewEvent) -> int:
        return 0 if await self._aput(tx, OutboxEntry(event=event)) else await super().aemit(tx, event)

    def _write(self, external: ExternalConnection, kind: str, script: MakeScript[T]) -> T:
        may_be_switched = atomic_transaction() is not None and external.engine == "postgres"
        with switched(external.execute) if may_be_switched else nullcontext():
            return super()._write(external, kind, script)

    def _put(self, tx: Any, entry: OutboxEntry) -> bool:
        """Write an entry to the outbox and return True, or return False if `tx` does not use the outbox."""
        if kind_of(tx) in ("sqlalchemy async", "sqlalchemy scoped"):
            return False  # The base class explains that an async transaction needs an async call.
        with self._connection_lock(tx, RLock):
            return self._insert(tx, entry)

    async def _aput(self, tx: Any, entry: OutboxEntry) -> bool:
        from asyncio import Lock

        tx = tx() if kind_of(tx) == "sqlalchemy scoped" else tx
        if kind_of(tx) != "sqlalchemy async":
            return self._put(tx, entry)
        async with self._connection_lock(tx, Lock):
            return await tx.run_sync(partial(self._insert, entry=entry))

    def _insert(self, tx: Any, entry: OutboxEntry) -> bool:
        for database in self._databases:
            if (sql := database.sql_in(tx)) is not None and not database.holds_store(sql, self.location):
                if not database.defer_if_no_outbox(tx, entry):
                    with nullcontext() if atomic_transaction() is None else sql.switched():
                        self._insert_row(sql, database, entry)
                return True
        return False

    def _insert_row(self, sql: Sql, database: ApplicationDatabase, entry: OutboxEntry) -> None:
        if any(job.on_conflict == "raise" for job in entry.jobs):
            raise UsageError(
                "on_conflict='raise' cannot be used in this transaction. Its jobs reach the store through the outbox, "
                "so a duplicate is found only after the commit. Nothing was enqueued. Use on_conflict='existing', or "
                "enqueue outside the transaction."
            )
        if not self._keys and database not in self._unencrypted:
            if is_marked(database):
                raise missing_key_error()
            self._unencrypted.add(database)
        body = storable_json(msgspec.json.encode(entry).decode(), self._keys)
        try:
            sql.run(
                f"insert into {TABLE} (name, token, version, made_at, body) "
                "values (:name, :token, :version, :made_at, :body)",
                name=database.name,
                token=self._ids.job().hex(),
                version=VERSION,
                made_at=self._clock.now(),
                body=body,
            )
        except database.statement_error as error:
            if not database.is_outage(error):
                error.add_note(database.advice_on(TABLE, error))
            raise
