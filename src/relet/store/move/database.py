"""Read and write the raw rows of a store that is being moved, even while the store refuses all other use.

This SQL is built from table names, so it is not among the named statements. Values are never decrypted.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, NamedTuple, TypeVar

import msgspec

from relet.errors import Refused
from relet.store.db.db_connection import Row
from relet.store.db.moved import MOVE_TABLE
from relet.store.move.record import MoveRecord

T = TypeVar("T")

_CREATE_RECORD = f"""create table relet.{MOVE_TABLE} (
    id integer primary key, record text not null, refusal text not null, bypass integer not null default 0)"""
_SAVE_RECORD = f"""insert into relet.{MOVE_TABLE} (id, record, refusal) values (1, :record, :refusal)
    on conflict (id) do update set record = excluded.record, refusal = excluded.refusal"""
_LIVE_WORKERS = """select worker from relet.session
    where ended_at is null and boot = relet.boot() and lease_until > relet.lease_clock() order by worker"""


class Table(NamedTuple):
    """A table's name without schema or prefix, and the columns to read or write."""

    name: str
    columns: tuple[str, ...]


class Layout(NamedTuple):
    """The columns of a table in one database, with their types, and the columns that identify a row."""

    types: Mapping[str, str]
    key: tuple[str, ...]

    def keys_of(self, table: Table, rows: Sequence[Row]) -> list[Row]:
        positions = [table.columns.index(column) for column in self.key]
        return [tuple([row[position] for position in positions]) for row in rows]

    def on_conflict_replace(self, table: Table) -> str:
        """Return the clause with which an insert replaces a row that has the same key."""
        changes = [f'"{column}" = excluded."{column}"' for column in table.columns if column not in self.key]
        action = f"update set {', '.join(changes)}" if changes else "nothing"
        return f"on conflict ({column_list(self.key)}) do {action}"


def column_list(columns: Sequence[str]) -> str:
    return ", ".join(f'"{column}"' for column in columns)


class Transaction(ABC):
    """An open transaction on the source or target database of `relet move`.

    It accepts the same SQL syntax as the files in `store/sql/`. Ids are 16 bytes on every database engine.
    """

    @abstractmethod
    def execute(self, sql: str, **params: Any) -> list[Row]:
        """Run a statement, and return all its rows."""

    @abstractmethod
    def table_names(self) -> frozenset[str]:
        """Return the tables that have Relet's schema or prefix."""

    @abstractmethod
    def application_tables(self) -> list[str]:
        """Return the full names of the tables that do not belong to this store."""

    @abstractmethod
    def layout(self, table: str) -> Layout: ...

    @abstractmethod
    def scan(self, table: Table, condition: str = "true", **params: Any) -> Iterator[Row]:
        """Yield the rows that meet a condition, without holding all of them in memory."""

    @abstractmethod
    def scan_ids(self, table: Table, column: str, ids: Sequence[bytes]) -> Iterator[Row]:
        """Yield the rows that have one of these ids in an indexed column."""

    @abstractmethod
    def put(self, table: Table, rows: Sequence[Row]) -> None:
        """Insert rows, or replace the rows that have the same keys."""

    @abstractmethod
    def read_back(self, table: Table, rows: Sequence[Row]) -> list[Row]:
        """Look up each of `rows` in the table by its primary key, and return the rows that are stored there."""

    @abstractmethod
    def delete_some(self, table: str, condition: str) -> None:
        """Delete rows that match `condition`. If they are too many for one transaction, only some are deleted."""

    @abstractmethod
    def counters(self) -> dict[str, int]:
        """Return the current values of the sequences that number ready jobs and events (see `tables.COUNTERS`)."""

    @abstractmethod
    def finish_filling(self, counters: Mapping[str, int]) -> None:
        """Finish setting up the new database after the rows are copied: set its counters and webhook triggers.

        `counters` holds the old database's values, as returned by `counters()`.
        """

    @abstractmethod
    def set_fence(self, refusal: str) -> None:
        """Make all other writes to Relet's tables fail with this message. An empty message allows writes again."""

    @abstractmethod
    def bypassing_fence(self) -> AbstractContextManager[None]:
        """Let this transaction write during the block, although the store refuses writes because it is being moved."""

    def create_partitions(self, days: Sequence[int]) -> None:  # noqa: B027  only PostgreSQL needs it
        """Prepare the empty target database for old jobs, by creating table partitions for past days.

        `days` holds the timestamp at which each of those days began.
        """

    def make_portable(self) -> None:  # noqa: B027  only PostgreSQL needs it
        """Prepare the source database's rows for being copied to another database engine.

        On PostgreSQL, Relet puts off some work until after a commit, such as numbering new events. On SQLite, nothing
        would pick that work up, so it is done before the copy.
        """

    def owns_tables(self) -> bool:
        """Return whether this connection may add and remove triggers on Relet's tables."""
        return True

    def count(self, table: str, condition: str = "true", **params: Any) -> int:
        return self.execute(f"select count(*) from relet.{table} where {condition}", **params)[0][0]

    def has_rows(self, table: str, condition: str = "true", **params: Any) -> bool:
        return bool(self.execute(f"select 1 from relet.{table} where {condition} limit 1", **params))

    def origin(self) -> str:
        """Return the store's unique id, which stays the same when the store moves to another database."""
        return self.execute("select name from relet.origin")[0][0]

    def live_workers(self) -> list[str]:
        return [worker for (worker,) in self.execute(_LIVE_WORKERS)]

    def record(self) -> MoveRecord | None:
        if MOVE_TABLE not in self.table_names():
            return None
        return msgspec.json.decode(self.execute(f"select record from relet.{MOVE_TABLE}")[0][0], type=MoveRecord)

    def replace_record(self, old: MoveRecord | None, new: MoveRecord | None) -> None:
        """Replace the saved progress of `relet move` in this database. None stands for "no move is recorded".

        The progress also determines whether the database accepts writes from other programs. If that differs between
        `old` and `new`, this blocks or unblocks those writes.
        """
        if old is None:
            self.execute(_CREATE_RECORD)
        refusal = new.refusal if new else ""
        if refusal != (old.refusal if old else ""):
            self.set_fence(refusal)
        if new is None:
            self.execute(f"drop table relet.{MOVE_TABLE}")
        else:
            self.execute(_SAVE_RECORD, record=msgspec.json.encode(new).decode(), refusal=refusal)


class Database(ABC):
    """A database that a store is being moved from or to."""

    engine: str
    url: str
    """The URL without secrets, and with an absolute path."""
    record: MoveRecord | None = None
    """A cached copy of this database's record of how far `relet move` has got."""
    version = 0
    """The schema version that `load` found, or 0 if there was no store."""

    @abstractmethod
    def read(self) -> AbstractContextManager[Transaction]: ...

    @abstractmethod
    def _write(self, work: Callable[[Transaction], T]) -> T:
        """Run `work` in a write transaction that blocks other `relet move` commands. It may rerun after a conflict."""

    @abstractmethod
    def migrate(self) -> None:
        """Create the store, or bring its schema up to date."""

    @abstractmethod
    def close(self) -> None: ...

    def load(self) -> None:
        """Read this database's schema version, and the progress of any `relet move` that involves it. Write nothing."""
        with self.read() as tx:
            self.record = tx.record()
            if "schema_version" in tx.table_names():
                self.version = tx.execute("select coalesce(max(version), 0) from relet.schema_version")[0][0]

    def write(self, work: Callable[[Transaction], object]) -> None:
        """Run `work` in a write transaction, even while `relet move` has made the database read-only for others.

        Raises Refused if another process has meanwhile changed the saved status of the move.
        """
        self.advance(self.record, work)

    def advance(self, record: MoveRecord | None, work: Callable[[Transaction], object] | None = None) -> None:
        """Save the progress of a move between databases, and then call `work` in the same transaction.

        Raises Refused if another `relet move` command has changed the saved progress meanwhile.
        """

        def checked(tx: Transaction) -> None:
            if tx.record() != self.record:
                raise Refused(
                    f"Another relet move command has changed {self.url} in the meantime, so this one has stopped. "
                    "No job was lost. Let the other command finish, or run this one again."
                )
            if record != self.record:
                tx.replace_record(self.record, record)
            if work is not None:
                with tx.bypassing_fence():
                    work(tx)

        self._write(checked)
        self.record = record
