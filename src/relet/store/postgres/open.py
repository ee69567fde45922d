"""Open or migrate a PostgreSQL store."""

from __future__ import annotations

from contextlib import closing

from relet.runtime.clock import SystemClock
from relet.store.connections.connectivity import ReconnectWindow
from relet.store.db.contention import retry_after_disconnect
from relet.store.db.tables import Report
from relet.store.postgres.address import Address
from relet.store.postgres.db_connection import PostgresDbConnection
from relet.store.postgres.migrate import migrate, verify
from relet.store.postgres.store import PostgresStore


def open_postgres(
    url: str, reconnect_window: ReconnectWindow | None = None, listen_url: str = "", max_connections: int = 0
) -> PostgresStore:
    """Connect and check the schema. Raises SettingsError, StoreUnavailable or SchemaMismatch (run `relet migrate`)."""
    db = PostgresDbConnection(Address.parse(url, listen_url), reconnect_window, max_connections)
    try:
        with db.in_use():
            db.ready(writes=False)  # Connect without retries, so that an unreachable server fails fast.
            retry_after_disconnect(SystemClock(), verify, db)
    except BaseException:
        db.release()
        raise
    return PostgresStore(db)


def migrate_postgres(url: str, report: Report | None = None) -> int:
    """Migrate the schema at `url` to the current version, and return the number of steps that were run."""
    with closing(PostgresDbConnection(Address.parse(url))) as db:
        return migrate(db, report)
