"""Prepare the explorer's two databases: a store that can pause inside a statement, and a database with an outbox."""

from collections.abc import Sequence
from contextlib import ExitStack
from itertools import count
from typing import Any
from uuid import UUID

import psycopg
from sqlalchemy import Column, Engine, MetaData, Table, Text, Uuid, create_engine

from relet.clock import ManualClock
from relet.contrib.sqlalchemy import add_tables
from relet.store.postgres.open import migrate_postgres
from relet.store.postgres.wire import Prepared, Wire
from tests.support.postgres import Databases
from tests.support.sqlite import BEGINNING
from tests.support.units import DAY, MINUTE

START_AT = BEGINNING // DAY * DAY + 61 * MINUTE
"""The time at which every program starts. It is far from midnight, and no schedule is due."""
TICK_US = 10 * MINUTE
VACUUM_INTERVAL = 40

_SETTINGS = (
    "deadlock_timeout = 1",
    "synchronous_commit = off",
    "explorer.countdown = 0",
    "search_path = public, pg_catalog",
)
_SYNCHRONOUS_TERMINATE = """
create function public.pg_terminate_backend(pid integer) returns boolean language sql as
    $$ select pg_catalog.pg_terminate_backend(pid, 60000) $$
"""
"""Hides the built-in function, which returns while the session still has its locks."""
_CLOCK = f"""
create sequence public.clock;
select setval('public.clock', {START_AT});
create or replace function relet.now_us() returns bigint language sql volatile as
    $$ select pg_sequence_last_value('public.clock') $$;
select relet.ensure_partitions();
"""
"""The clock is a sequence, because a table would show an old time to a statement with an old snapshot."""
_PAUSE_POINT = """
create function public.pause_point() returns boolean language plpgsql as $$ begin
    if set_config('explorer.countdown', (current_setting('explorer.countdown')::int - 1)::text, false) = '0' then
        perform pg_advisory_lock_shared(pg_backend_pid()), pg_advisory_unlock_shared(pg_backend_pid());
    end if;
    return true;
end $$;
create function public.pause_trigger() returns trigger language plpgsql as
    $$ begin perform pause_point(); return null; end $$;
"""
"""Each pause point counts down. The one that reaches zero waits for the lock that `Server.hold` has taken."""
_TABLES_WITH_PAUSE_POINTS = (
    *("job", "waiting", "scheduled", "ready", "running", "finished", "dead", "unique_key", "edge", "batch"),
    *("order_line", "gate", "slot", "tally", "step", "event", "firing", "once"),
)
_FUNCTIONS_WITH_TIMEOUT = """
select oid::regprocedure::text from pg_proc
where pronamespace = 'relet'::regnamespace and proconfig::text like '%lock_timeout%' and proname like 'enqueue%'
"""
_TABLES = "select oid::regclass::text from pg_class where relnamespace::regnamespace::text in ('relet', 'public')"


class Server:
    """The databases and their clock, with connections that take no part in a race."""

    def __init__(self, databases: Databases, cleanup: ExitStack) -> None:
        self.store_url = _create_database(databases, cleanup)
        self.outbox_url = _create_database(databases, cleanup)
        migrate_postgres(self.store_url)
        self._store = cleanup.enter_context(psycopg.connect(self.store_url, autocommit=True))
        self._outbox = cleanup.enter_context(psycopg.connect(self.outbox_url, autocommit=True))
        self._wire = Wire(cleanup.enter_context(psycopg.connect(self.store_url, autocommit=True)), dedicated=True)
        self._prepared: dict[str, Prepared] = {}
        self._resets = count(1)
        self.pid = self._store.info.backend_pid
        self.clock = _Clock()
        self._instrument_store()
        _create_empty_function(self._store)
        _create_empty_function(self._outbox)

    def _instrument_store(self) -> None:
        self._store.execute(_CLOCK + _PAUSE_POINT)
        for (function,) in self.rows(_FUNCTIONS_WITH_TIMEOUT):
            self._store.execute(f"alter function {function} reset lock_timeout")
        # These are statement triggers, because row triggers would change which locks a statement takes.
        for table in _TABLES_WITH_PAUSE_POINTS:
            for moment in ("before", "after"):
                self._store.execute(
                    f"create trigger pause_{moment} {moment} insert or update or delete on relet.{table} "
                    "when (current_setting('explorer.countdown') <> '0') execute function pause_trigger()"
                )

    def reset(self) -> None:
        """Empty both databases, and set the clock back."""
        is_vacuum_due = next(self._resets) % VACUUM_INTERVAL == 0
        for connection in (self._store, self._outbox):
            connection.execute("select empty_tables()")
            if is_vacuum_due:
                _vacuum(connection)
        self.advance(START_AT - self.clock.now())

    def rows(self, sql: str, *params: object) -> list[Any]:
        return self._store.execute(sql, params or None).fetchall()

    def outbox_rows(self, sql: str) -> list[Any]:
        return self._outbox.execute(sql).fetchall()

    def all_rows(self, statements: Sequence[str]) -> list[list[Any]]:
        """Run queries in one round trip, as `check_invariants` expects of a test bed."""
        for sql in statements:
            self._prepared.setdefault(sql, Prepared(b"query%d" % len(self._prepared), sql.encode(), (), ()))
        results = self._wire.execute_together([(self._prepared[sql], []) for sql in statements], autocommit=True)
        return [result.rows for result in results]

    def advance(self, us: int) -> None:
        self.clock.time += us
        self.rows("select setval('clock', %s)", self.clock.time)

    @property
    def ticks(self) -> int:
        """How often the clock has jumped by `TICK_US` in this program."""
        return (self.clock.now() - START_AT) // TICK_US

    def expire_lease(self, session_id: UUID) -> None:
        """Let a worker's lease run out, unless its session is being ended."""
        unlocked = "select id from relet.session where id = %s for no key update skip locked"
        self.rows(f"update relet.session set lease_until = 0 where id = ({unlocked}) returning id", session_id)

    def blockers_of(self, pid: int) -> set[int]:
        return set(self.rows("select pg_blocking_pids(%s)", pid)[0][0])

    def hold(self, pid: int) -> None:
        """Make this server process wait when its countdown reaches zero."""
        self.rows("select pg_advisory_lock(%s)", pid)

    def release(self, pid: int) -> None:
        self.rows("select pg_advisory_unlock(%s)", pid)


class _Clock(ManualClock):
    """Shows the time of the store. Its steady time stands still, so that no run times out."""

    time = START_AT

    def now(self) -> int:
        return self.time


def engine_for(url: str) -> Engine:
    return create_engine(url.replace("postgresql://", "postgresql+psycopg://"))


def _create_database(databases: Databases, cleanup: ExitStack) -> str:
    """Create a database with the application's tables, and return its URL."""
    name = databases.create_database()
    cleanup.callback(databases.drop_database, name)
    metadata = MetaData()
    add_tables(metadata)
    Table("ledger", metadata, Column("job_id", Uuid), Column("name", Text), Column("piece", Text))
    engine = engine_for(databases.url(name))
    with engine.begin() as connection:
        metadata.create_all(connection)
        connection.exec_driver_sql(_SYNCHRONOUS_TERMINATE)
        for setting in _SETTINGS:
            connection.exec_driver_sql(f"alter database {name} set {setting}")
    engine.dispose()
    return databases.url(name)


def _create_empty_function(connection: psycopg.Connection) -> None:
    """Create the function `empty_tables`, which empties all tables that are empty now."""
    tables = connection.execute(f"{_TABLES} and relkind in ('r', 'p') and not relispartition").fetchall()
    deletes = " ".join(
        f"if exists (select from {table}) then delete from {table}; end if;"
        for (table,) in tables
        if not connection.execute(f"select 1 from {table}").fetchone()
    )
    connection.execute(f"create function empty_tables() returns void language plpgsql as $$ begin {deletes} end $$")


def _vacuum(connection: psycopg.Connection) -> None:
    for (table,) in connection.execute(f"{_TABLES} and relkind = 'r' and pg_relation_size(oid) > 0").fetchall():
        connection.execute(f"vacuum {table}")
