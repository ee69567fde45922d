"""Test beds for the stores. Each is a database with a manual clock and any number of connections."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from hashlib import sha1
from itertools import count
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import psycopg

from relet.clock import ManualClock
from relet.store.open import open_store
from relet.store.port.store import Store
from relet.store.postgres.address import Address
from relet.store.postgres.db_connection import PostgresDbConnection
from relet.store.postgres.wire import Prepared
from tests.support.kept_connections import KeptConnections
from tests.support.postgres import Databases
from tests.support.sqlite import BEGINNING, put_database

Row = tuple[Any, ...]
VACUUM_INTERVAL = 20
_GROWN = """select oid::regclass::text from pg_class
where relnamespace = 'relet'::regnamespace and relkind = 'r' and pg_relation_size(oid) > 16384"""


class Bed(ABC):
    """A test database. SQL passed to its methods names tables like `relet.job` on every engine."""

    tables: tuple[str, ...] = (
        *("job", "scheduled", "ready", "running", "dead", "muted", "finished", "attempt", "unique_key", "control"),
        *("log_line", "usage", "session", "suspect", "seat", "queue", "limit_rule", "tally"),
        *("waiting", "edge", "batch", "member"),
        *("flow", "step", "event"),
        *("schedule", "firing", "share", "weight"),
        *("gate", "slot", "limit_plan"),
        *("order_line", "order_arrival"),
        *("breaker", "probe"),
        *("token", "visit", "audit", "once"),
        *("spend", "budget", "budget_use"),
        *("figure", "event_count", "done_last", "depth", "health", "health_change", "watched", "outage"),
        *("webhook", "outbox", "delivery", "delivery_attempt"),
        *("bulk_action", "bulk_item"),
    )

    def __init__(self, url: str) -> None:
        self.url = url
        self._stores: list[Store] = []
        self._saved: set[str] = set()

    def open(self) -> Store:
        """Open another store connection to this database."""
        store = self._open()
        self._stores.append(store)
        return store

    def close(self) -> None:
        """Close every connection."""
        for store in self._stores:
            store.close()
        self._stores.clear()

    @abstractmethod
    def _open(self) -> Store: ...

    @abstractmethod
    def rows(self, sql: str) -> list[Row]:
        """Run a statement directly, bypassing the store. Ids are returned as bytes."""

    def all_rows(self, statements: Sequence[str]) -> list[list[Row]]:
        """Run several statements, in one round trip if the engine allows it."""
        return [self.rows(sql) for sql in statements]

    def save(self) -> None:
        """Take a snapshot of the rows and the clock, for `restore`."""
        self._saved_at = self._wall()
        self._filled = self._non_empty_tables()
        for table in self._filled:
            self._save_table(table)

    def _non_empty_tables(self) -> list[str]:
        """Return the tables that have rows. Most tables are empty."""
        queries = [f"select '{table}' where exists (select 1 from relet.{table})" for table in self.tables]
        found = {table for (table,) in self.rows(" union all ".join(queries))}
        return [table for table in self.tables if table in found]

    def _save_table(self, table: str) -> None:
        if table in self._saved:
            self.rows(f"delete from relet.saved_{table}")
            self.rows(f"insert into relet.saved_{table} select * from relet.{table}")
        else:
            self.rows(f"create table relet.saved_{table} as select * from relet.{table}")
            self._saved.add(table)

    def restore(self) -> None:
        """Reset the rows and the clock to the snapshot taken by `save`."""
        self.advance(self._saved_at - self._wall())
        changed = self._non_empty_tables()
        for table in self.tables:
            if table in changed:
                self.rows(f"delete from relet.{table}")
            if table in self._filled:
                self.rows(f"insert into relet.{table} select * from relet.saved_{table}")

    @abstractmethod
    def literal(self, some_id: bytes) -> str:
        """Format an id as a SQL literal."""

    @abstractmethod
    def _wall(self) -> int: ...

    @abstractmethod
    def advance(self, us: int) -> None:
        """Advance the wall clock and the lease clock."""

    @abstractmethod
    def jump(self, us: int) -> None:
        """Move the wall clock by `us` without moving the lease clock."""


class SqliteBed(Bed):
    """A SQLite database under a manual clock."""

    tables = (*Bed.tables, "counter")

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.clock = ManualClock(BEGINNING)
        self._own: Any = self.open()
        """This connection stays open because an in-memory database disappears with its last connection."""

    def _open(self) -> Store:
        return open_store(self.url, clock=self.clock)

    def rows(self, sql: str) -> list[Row]:
        found: list[Row] = self._own._db.driver.execute(sql.replace("relet.", "relet_"))
        return found

    def literal(self, some_id: bytes) -> str:
        return f"x'{some_id.hex()}'"

    def _wall(self) -> int:
        return self.clock.now()

    def advance(self, us: int) -> None:
        self.clock.advance(us)

    def jump(self, us: int) -> None:
        self.clock.jump(us)


class PostgresBed(Bed):
    """A PostgreSQL database whose clock functions read from a table.

    Tests share it, and it is emptied before each test.
    """

    tables = (*Bed.tables, "retired")
    _last_emptied: "PostgresBed | None" = None
    """Only this bed keeps idle connections. A process has many beds, which together would fill the server."""

    def __init__(self, databases: Databases) -> None:
        self._databases = databases
        self.name = databases.create_database(databases.template("clocked", _build))
        super().__init__(databases.url(self.name))
        self.raw = psycopg.connect(self.url, autocommit=True)
        self._reader = PostgresDbConnection(Address.parse(self.url))
        self._kept = KeptConnections()
        self._reuse = ExitStack()
        self._emptied = count(1)

    def _open(self) -> Store:
        return open_store(self.url)

    def close(self) -> None:
        super().close()
        self._reuse.close()

    def empty(self) -> None:
        """Reset the database for the next test. Until `close`, Relet reuses the connections of earlier tests.

        Rows are deleted because truncating small tables is much slower.
        """
        if (previous := PostgresBed._last_emptied) and previous is not self:
            previous._close_idle_connections()
        PostgresBed._last_emptied = self
        self._reuse.close()
        self._reuse.enter_context(self._kept.serving(self.url))
        tables = (
            *self.tables,
            "uncounted",
            "ran",
            "crowd",
            "cause",
            "hold",
            "inbox",
            "alert_channel",
            "silence",
            "task_fingerprint",
            "end_notice",
            "handler",
            "idempotency_key",
            "adapter_value",
            "bulk_action",
            "bulk_item",
            "deployment",
            "saved_view",
        )  # These extra tables are not part of a snapshot.
        resets = (
            f"update relet.test_clock set wall = {BEGINNING}, lease = 0",
            "select setval('relet.ready_seq', 1, false)",
            "update relet.origin set encrypted_at = null where encrypted_at is not null",
        )
        deletions = ", ".join(f"d{n} as (delete from relet.{table})" for n, table in enumerate(dict.fromkeys(tables)))
        self.all_rows([f"with {deletions} select 1", *resets])
        self._vacuum_periodically()

    @staticmethod
    def pid_of(store: Store) -> int:
        """Return the PID of the server process that serves the store's connection."""
        db = vars(store)["_db"]  # The attribute is private.
        pid: int = db.wire.connection.info.backend_pid
        return pid

    def drop(self) -> None:
        """Close all connections and drop the database."""
        self.close()
        self._close_idle_connections()
        self.raw.close()
        self._databases.drop_database(self.name)

    def _close_idle_connections(self) -> None:
        self._kept.close()
        self._reader.close()
        self._reader = PostgresDbConnection(self._reader.address)  # It connects at its first use.

    def rows(self, sql: str) -> list[Row]:
        return fetch(self.raw.execute(sql.encode()))

    def all_rows(self, statements: Sequence[str]) -> list[list[Row]]:
        """Run the statements without psycopg's cursors, which take several times as long as the server does."""
        if (wire := self._reader.connected) is None:
            (wire := self._reader.wire).command(b"reset all")
        known = [Prepared(sha1(sql.encode()).hexdigest().encode(), sql.encode(), (), ()) for sql in statements]
        return [result.rows for result in wire.execute_together([(one, []) for one in known], autocommit=True)]

    def _vacuum_periodically(self) -> None:
        """Vacuum grown tables every few calls.

        Nothing else removes deleted rows, which slow down every scan.
        """
        if next(self._emptied) % VACUUM_INTERVAL == 0 and (grown := self.rows(_GROWN)):
            self.rows(f"vacuum {', '.join(table for (table,) in grown)}")

    def restore(self) -> None:
        self.rows("select relet.restore_saved()")
        self._vacuum_periodically()

    def save(self) -> None:
        super().save()
        self._save_table("test_clock")
        tables = ("test_clock", *self.tables)
        # Use a function so that the server plans each statement only once. Most tables are empty.
        empty = [f"if exists (select 1 from relet.{t}) then delete from relet.{t}; end if;" for t in tables]
        clock, *fill = [f"insert into relet.{t} select * from relet.saved_{t};" for t in ("test_clock", *self._filled)]
        body = "\n".join([*empty, clock, "perform relet.ensure_partitions();", *fill])
        self.rows(
            f"create or replace function relet.restore_saved() returns void language plpgsql as $$ begin {body} end $$"
        )

    def literal(self, some_id: bytes) -> str:
        return f"'{some_id.hex()}'::uuid"

    def _wall(self) -> int:
        wall: int = self.rows("select wall from relet.test_clock")[0][0]
        return wall

    def advance(self, us: int) -> None:
        self.rows(f"update relet.test_clock set wall = wall + {us}, lease = lease + {us}")

    def jump(self, us: int) -> None:
        self.rows(f"update relet.test_clock set wall = wall + {us}")


def _build(url: str) -> None:
    from relet.store.postgres.open import migrate_postgres

    migrate_postgres(url)
    with psycopg.connect(url, autocommit=True) as raw:
        raw.execute("create table relet.test_clock (wall bigint not null, lease bigint not null)")
        raw.execute("insert into relet.test_clock values (%s, 0)", (BEGINNING,))
        for name, column in (("now_us", "wall"), ("lease_clock", "lease")):
            raw.execute(
                f"create or replace function relet.{name}() returns bigint language sql volatile"
                f" as $$ select {column} from relet.test_clock $$".encode()
            )


def fetch(cursor: psycopg.Cursor[Row]) -> list[Row]:
    """Return all rows of the cursor, with UUIDs converted to bytes."""
    return [tuple(map(_plain, row)) for row in cursor.fetchall()] if cursor.description else []


def _plain(value: Any) -> Any:
    return value.bytes if isinstance(value, UUID) else value


def memory_bed() -> Bed:
    """Create a named in-memory database that is private to this process."""
    return SqliteBed(f"sqlite:///:memory:?name={uuid4().hex}")


def file_bed(directory: Path, scheme: str = "sqlite") -> Bed:
    """Create a SQLite file that is opened with apsw. Commits skip fsync because these tests simulate no power loss."""
    put_database(directory / "relet.db")
    return SqliteBed(f"{scheme}:///{directory}/relet.db?synchronous=normal")


def stdlib_bed(directory: Path) -> Bed:
    """Create a SQLite file that is opened with the standard library's `sqlite3`."""
    return file_bed(directory, "sqlite+stdlib")


Make = Callable[[Path], Bed]
SQLITE: dict[str, Make] = {"memory": lambda _directory: memory_bed(), "file": file_bed, "stdlib": stdlib_bed}
