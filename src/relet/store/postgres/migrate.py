"""Migrate a PostgreSQL schema to the current version while workers keep running."""

from __future__ import annotations

from contextlib import suppress

from relet.errors import Contended, StoreError
from relet.runtime.clock import SECOND, SystemClock, jitter, pause
from relet.store.db.floor import refuse_old_workers
from relet.store.db.moved import MOVE_TABLE, READ_REFUSAL, raise_if_closed
from relet.store.db.statements import for_postgres
from relet.store.db.tables import (
    OUTBOX_TABLE,
    RECEIPT_TABLE,
    VERSION_TABLE,
    Inventory,
    Report,
    check,
    checked_version,
    pending,
    scripts,
    table_names,
    view_names,
)
from relet.store.postgres.connection import DeadlineConnection
from relet.store.postgres.db_connection import PostgresDbConnection, PostgresTx

LOCK_MS = 300
"""How long a migration step waits for a table lock before it gives up and retries.

Other statements queue behind the waiting step, so this also limits their delay. It is below the server's
`deadlock_timeout`, so that the step gives way before a worker's transaction is rolled back.
"""
STEP_TIMEOUT_US = 3600 * SECOND
"""How long one migration step may take."""
RETRY_TIMEOUT_US = 120 * SECOND
"""How long one migration step keeps trying to get its locks."""
_PAUSE_US = (200_000, 1_000_000)

_TABLE = """create table if not exists relet.schema_version (
    version integer primary key, floor integer not null, applied_at bigint not null)"""


def version(db: PostgresDbConnection) -> tuple[int, int]:
    """Return the schema version, and the oldest version that code must support in order to write to the schema.

    Returns (0, 0) if the store has not been created. Raises TablesMissing or StoreMoved.
    """
    with db.single_read() as tx:
        return _intact_version(db, tx)


def _intact_version(db: PostgresDbConnection, tx: PostgresTx) -> tuple[int, int]:
    return checked_version("postgres", db.url, lambda: _read_inventory(tx, db.address.schema))


def _read_inventory(tx: PostgresTx, schema: str) -> Inventory:
    objects = tx.all("catalog_objects", schema=schema)
    tables = frozenset(name for name, kind in objects if kind == "table")
    if MOVE_TABLE in tables:
        raise_if_closed(tx.connection.execute(for_postgres(READ_REFUSAL, schema).encode()).fetchall())
    # Detect Relet's schema by its functions, because the application may have its own table called "job".
    was_created = any(kind == "function" for _, kind in objects)
    if VERSION_TABLE not in tables:
        return Inventory(0, 0, tables, was_created)
    present, floor = tx.all("health_schema")[0]
    return Inventory(present or 0, floor or 0, tables, was_created)


def verify(db: PostgresDbConnection) -> None:
    """Raise SchemaMismatch unless this code may write to the schema."""
    check("postgres", *version(db), db.url)


def migrate(db: PostgresDbConnection, report: Report | None = None) -> int:
    """Run the pending migration steps, each in its own transaction, and return their number.

    If two processes migrate at once, each step runs only once. Raises Contended if a lock could not be acquired within
    two minutes, and SchemaMismatch if a live worker is too old for the steps. Completed steps stay applied.
    """
    clock = SystemClock()
    rng = jitter()
    deadline = clock.steady() + RETRY_TIMEOUT_US
    done = 0
    while True:
        try:
            completed = _run_next_script(db, report)
            if not completed:
                _close_to_public_roles(db)
                return done
            done += completed
            deadline = clock.steady() + RETRY_TIMEOUT_US
        except Contended as error:
            if clock.steady() > deadline:
                raise Contended(
                    f"The migration of {db.url} gave up after repeated lock timeouts. Its finished steps are saved, "
                    "and the previous release keeps working. Look in pg_stat_activity for a long transaction, a "
                    "backup, a vacuum or another migration. When that has ended, continue with: relet migrate"
                ) from error
            pause(rng.uniform(*_PAUSE_US))


def _close_to_public_roles(db: PostgresDbConnection) -> None:
    """Revoke what Supabase's default privileges have granted. `relet doctor` reports what could not be revoked."""
    tables_by_schema = {
        db.address.schema: table_names("postgres") | view_names("postgres"),
        "": {RECEIPT_TABLE, OUTBOX_TABLE},
    }
    with suppress(StoreError), db.write() as tx:
        for schema, tables in tables_by_schema.items():
            for (revoke,) in tx.all("public_roles_revokes", schema=schema, tables=",".join(tables)):
                tx.connection.execute(revoke.encode())


def _create_schema(connection: DeadlineConnection, schema: str) -> None:
    """Create the PostgreSQL schema if it is missing.

    `CREATE SCHEMA IF NOT EXISTS` alone would fail for a user who may not create schemas, even if the schema exists.
    """
    if not connection.execute("select 1 from pg_namespace where nspname = %s", (schema,)).fetchone():
        connection.execute(f'create schema if not exists "{schema}"'.encode())


def _run_next_script(db: PostgresDbConnection, report: Report | None) -> int:
    """Create the tables of a new store, or run the first pending step. Returns the number of steps that this completes."""
    schema = db.address.schema
    with db.write() as tx, tx.connection.extended_deadline(STEP_TIMEOUT_US):
        connection = tx.connection
        connection.execute(f"set local lock_timeout = {LOCK_MS}; set local statement_timeout = 0".encode())
        # Use a transaction-level advisory lock, because a session-level lock does not work behind a pooler.
        connection.execute("select pg_advisory_xact_lock(hashtext(%s))", (f"relet migrate {schema}",))
        present, floor = _intact_version(db, tx)
        missing = pending("postgres", present)
        if not missing:
            check("postgres", present, floor, db.url)
            return 0
        refuse_old_workers(tx, floor, missing)
        script, completed = scripts("postgres", missing)[0]
        _create_schema(connection, schema)
        for text in (script, _TABLE):
            connection.execute(for_postgres(text, schema).encode())
        record = for_postgres("insert into relet.schema_version select %s, %s, relet.now_us()", schema)
        for step in completed:
            connection.execute(record.encode(), (step.version, step.floor))
        if present == 0:  # Workers create the later partitions. Here, that would take more locks after the step's work.
            connection.execute(for_postgres("select relet.ensure_partitions()", schema).encode())
    if report:
        for step in completed:
            report(step)
    return len(completed)
