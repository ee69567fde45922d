"""A node's replica, which is its local SQLite copy of the store.

The replica contains the changes of the replicated log up to some entry, and stores the number of that entry.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Generator
from contextlib import contextmanager
from hashlib import blake2b
from pathlib import Path
from typing import Any, NamedTuple

import apsw
import msgspec

from relet.errors import UsageError
from relet.store.cluster.log import Entry, LoggedEntry, Replayed
from relet.store.sqlite.driver import ApswDriver, Driver
from relet.store.sqlite.open import REPLICA_APPLICATION_ID
from relet.store.sqlite.tx import SqliteTx, statements

_QUOTED_OR_COMMENT = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]|--[^\n]*|/\*.*?\*/""", re.S)
_CONFLICT_CLAUSE = re.compile(r"\bon\s+conflict\s+(?:ignore|replace|rollback|fail)\b", re.I)
"""Matches `on conflict` clauses in a table definition. A table with such a clause cannot be replicated.

Other nodes apply a transaction's rows in any order, so a row may briefly violate a constraint. Normally that causes an
error, and the row is retried after the others. With `on conflict replace`, for example, a row would be lost instead.
"""

_INBOX_GUARD_FUNCTION = "insert_into_a_cluster_only_through_app_transaction"
INBOX_GUARD = (
    f"create trigger relet_inbox_guard before insert on relet_inbox begin select {_INBOX_GUARD_FUNCTION}(); end"
)
"""SQL for a trigger that stops other programs from inserting jobs directly into a node's table `inbox`.

Such rows would not be replicated. The trigger calls a SQL function that only Relet's connections define. Any other
program gets a "no such function" error, and the function's long name tells the user what to do instead.
"""


# ── The replica ──


class Position(NamedTuple):
    """Identifies the last entry of the replicated log that a node has applied to its database.

    - `number`: the entry's sequence number.
    - `revision`: the entry's etcd revision.
    - `layout`: the checksum of the database schema after the entry.
    - `log`: the id of the log.
    """

    number: int
    revision: int
    layout: int
    log: str


class Damaged(Exception):
    """This node's copy of the database can no longer apply the replicated log, and has to be replaced."""


def connect(file: Path) -> ApswDriver:
    """Open an existing replica file. Raises apsw.Error.

    Commits do not wait for the disk, because the cluster's replicated log already stores them durably.
    """
    driver = ApswDriver(f"{file.as_uri()}?mode=rw")
    try:
        for pragma in (
            "busy_timeout = 5000",
            "synchronous = normal",
            "cache_size = -16000",
            "journal_size_limit = 67108864",
        ):
            driver.execute(f"pragma {pragma}")
    except BaseException:
        driver.close()
        raise
    return driver


class Replica:
    """Operations on a replica through one SQLite connection. They raise apsw's errors unless documented otherwise."""

    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self.raw = driver.raw
        self.raw.create_scalar_function(_INBOX_GUARD_FUNCTION, lambda: None, 0, flags=apsw.SQLITE_INNOCUOUS)
        self._sql = SqliteTx(driver, statements(), {})
        self._checked: tuple[int, int] | None = None

    def close(self) -> None:
        self.driver.close()

    def mark(self, log_id: str) -> None:
        """Make an ordinary SQLite database the first replica of a new cluster, with no log entries applied yet.

        Raises UsageError if the database has tables that cannot be replicated.
        """
        self.refuse_unreplicable()
        self._sql.run("copy_table")
        if self.driver.execute("pragma table_info(relet_inbox)"):
            self.driver.execute(INBOX_GUARD)
        self._sql.run("copy_begin", log=log_id)
        self._sql.run("copy_advance", number=0, revision=0, layout=self.layout())
        self.driver.execute(f"pragma application_id = {REPLICA_APPLICATION_ID}")

    def unmark(self) -> None:
        """Turn a copy of a cluster node's database back into a standalone SQLite store."""
        self.driver.execute("drop trigger if exists relet_inbox_guard")
        self.driver.execute("drop table if exists relet_copy; pragma application_id = 0")

    def position(self) -> Position:
        return Position(*self._sql.all("copy_position")[0])

    def advance(self, to: LoggedEntry, layout: int) -> None:
        """Record that the log has been applied up to the entry `to`. Call this in the transaction that applies it."""
        self._sql.run("copy_advance", number=to.number, revision=to.revision, layout=layout)

    def cookie(self) -> int:
        """Return SQLite's schema cookie, a count of schema changes. A rollback restores the earlier value."""
        return self.raw.execute("pragma schema_version").get

    def layout(self) -> int:
        """Return a checksum of the schema."""
        return zlib.crc32(msgspec.msgpack.encode(self._sql.all("copy_layout")))

    def checked_position(self) -> Position:
        """Return how far this database has applied the replicated log. Call this at the start of a transaction.

        Raises Damaged if the schema has been changed in any other way than through the log.
        """
        position = self.position()
        state = self.cookie(), position.layout
        if state != self._checked and self.layout() != position.layout:
            raise Damaged("another program has changed the tables in this node's copy of the database")
        self._checked = state
        return position

    def refuse_unreplicable(self) -> None:
        """Raise UsageError if changes to any table could not be replicated to the other nodes."""
        if names := [name for (name,) in self._sql.all("copy_unkeyed")]:
            raise UsageError(
                f"A cluster cannot replicate the table {', '.join(names)}. Nothing was written. Each table needs a primary "
                "key that cannot be null, such as `id integer primary key` or `id text not null primary key`, and must "
                "not be virtual."
            )
        for name, definition in self._sql.all("copy_conflicts"):
            if _CONFLICT_CLAUSE.search(_QUOTED_OR_COMMENT.sub(" ", definition)):
                raise UsageError(
                    f"A cluster cannot replicate the table {name}, whose definition has an `on conflict` clause. Nothing "
                    "was written. Put the clause into the statements instead, as in `insert or ignore`."
                )

    def apply(self, logged: LoggedEntry, entry: Entry) -> None:
        """Apply the next entry of the replicated log to this node's database. Raises Damaged if that fails.

        Nothing is done if the database already has the entry, because a process on this machine wrote and committed it.
        """
        with self.transaction("begin immediate"):
            number = self.checked_position().number
            if number >= logged.number:
                return
            assert number + 1 == logged.number, "Log entries must be applied in order."
            try:
                self._replay(entry)
            except (apsw.SQLError, apsw.AbortError, apsw.ConstraintError) as error:
                raise Damaged(
                    f"entry {logged.number} of the cluster's log cannot be applied on this node: {error}"
                ) from error
            self.advance(logged, entry.layout)

    def _replay(self, entry: Entry) -> None:
        for statement in entry.statements:
            self.raw.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 1)
            self.driver.execute(statement)
        # Disable triggers, because the replicated row changes already include the rows that triggers wrote.
        self.raw.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
        for part in (*entry.earlier, entry.patchset):
            if isinstance(part, Replayed):
                self.driver.execute(part.sql, part.values)
                if self.driver.changes() != part.rows:
                    raise Damaged(
                        f"a replicated SQL statement changed {self.driver.changes()} rows on this node, but "
                        f"{part.rows} on the node that first ran it"
                    )
            elif part:
                apsw.Changeset.apply(part, self.raw)  # pyright: ignore[reportUnknownMemberType]  its stub needs 3.12

    def fires_triggers(self) -> bool:
        """Return whether a trigger makes replayed statements unsafe, since its writes may differ between nodes."""
        # This uses a new cursor, because the driver's cursor may be in use.
        found = self.raw.execute(self._sql.sql("copy_replay_triggers"))
        return bool(found.fetchall())

    def sync(self) -> Position:
        """Flush all commits to disk, and return the log position that is now durable."""
        self.driver.execute("pragma synchronous = full; pragma fullfsync = on")
        with self.transaction("begin immediate"):
            self._sql.run("copy_sync")
            return self.checked_position()

    def digest(self, *, with_counters: bool = True) -> str:
        """Return a hash of all rows of all tables, and of SQLite's counters. Call this within a transaction."""
        total = blake2b(digest_size=16)
        if with_counters:
            total.update(msgspec.msgpack.encode(read_counters(self.driver)))
        for (table,) in self._sql.all("copy_tables"):
            total.update(table.encode())
            for row in self._rows(table):
                total.update(msgspec.msgpack.encode(row))
        return total.hexdigest()

    def _rows(self, table: str) -> Any:
        """Return a table's rows in primary key order. Text is returned as bytes, because it need not be valid UTF-8."""
        quoted = table.replace('"', '""')
        if not self.driver.execute(f'select 1 from "{quoted}" limit 1'):
            return ()
        columns = self.driver.execute(
            """select format('"%w"', name), pk from pragma_table_info(?) order by pk, cid""", (table,)
        )
        values = ", ".join(f"iif(typeof({name}) = 'text', cast({name} as blob), {name})" for name, _ in columns)
        key = ", ".join(name for name, pk in columns if pk)
        return self.raw.execute(f'select {values} from "{quoted}" order by {key}')

    @contextmanager
    def transaction(self, begin: str = "begin") -> Generator[None]:
        self.driver.execute(begin)
        try:
            yield
            self.driver.execute("commit")
        finally:
            if self.driver.in_transaction():
                self.driver.execute("rollback")


# ── Counters ──


class Counters(NamedTuple):
    """The counters of a SQLite database: `application_id`, `user_version` and each table's last `autoincrement` id.

    SQLite's session extension, which records all other changes for the cluster, does not record these. A change to a
    counter is therefore sent as SQL text that sets the new value.
    """

    application_id: int
    user_version: int
    sequences: dict[str, Any]


def read_counters(driver: Driver) -> Counters:
    (application_id,), (user_version,) = driver.execute("pragma main.application_id; pragma main.user_version")
    rows: list[Any] = []
    if driver.raw.table_exists("main", "sqlite_sequence"):
        rows = driver.execute("select name, seq from main.sqlite_sequence order by name, rowid desc")
    # If `sqlite_sequence` has two rows for one table, use the older row, as SQLite does.
    # The query returns the older row last, so it overwrites the newer row in the dict.
    return Counters(application_id, user_version, dict(rows))


def counter_statements(driver: Driver, before: Counters, *, removed_table: bool) -> list[str]:
    """Return the SQL that repeats this transaction's changes to the `Counters` on the other nodes.

    `before` holds the values from before the transaction. Raises UsageError if `application_id` has changed.
    """
    after = read_counters(driver)
    if after.application_id != before.application_id:
        raise UsageError(
            "In a cluster, `pragma application_id` marks the file as a replica, and cannot be changed. Nothing was "
            "written. Use `pragma user_version`, or a table of your own."
        )
    statements = [] if after.user_version == before.user_version else [f"pragma user_version = {after.user_version}"]
    for table in before.sequences | after.sequences:
        value = after.sequences.get(table)
        # Inserting the replicated rows raises the other nodes' `autoincrement` counters to the table's largest id.
        # Raise this node's counter too, so that all nodes store the same value. The next row's id is unaffected.
        largest = _largest_id(driver, table)
        if largest is not None and (not isinstance(value, int) or value < largest):
            value = max(largest, _as_integer(driver, value))
            driver.execute(_set_sequence(driver, table, value))
        # Dropping and recreating a table resets its `autoincrement` counter on the other nodes.
        # So if this transaction removed a table, send all counters, changed or not.
        if removed_table or value != before.sequences.get(table):
            statements.append(_set_sequence(driver, table, value))
    return statements


def _largest_id(driver: Driver, table: str) -> int | None:
    quoted = str(table).replace('"', '""')
    try:
        return driver.execute(f'select max(_rowid_) from main."{quoted}"')[0][0]
    except apsw.SQLError:  # The table has been dropped or renamed.
        return None


def _as_integer(driver: Driver, value: Any) -> int:
    return driver.execute("select cast(? as integer)", (value,))[0][0] or 0


def _set_sequence(driver: Driver, table: str, value: Any) -> str:
    ((name, literal),) = driver.execute("select quote(?), quote(?)", (table, value))
    delete = f"delete from main.sqlite_sequence where name is {name}"
    if value is None:
        return delete
    return f"{delete}; insert into main.sqlite_sequence values ({name}, {literal})"
