"""Read the schema version of the store at a URL, and migrate the store to the current version."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

import msgspec

from relet.formats.envelope import PLAIN
from relet.store.db.tables import Report, SchemaStep, newest, pending
from relet.store.open import is_cluster, is_postgres, open_store, require_psycopg


class SchemaState(msgspec.Struct, frozen=True):
    """The version of a store's schema, compared with this code. Version 0 means that there is no schema yet."""

    engine: str
    version: int
    floor: int
    """A Relet release may write to this store only if it supports at least this schema version."""
    newest: int
    """The newest schema version that this code supports."""
    pending: tuple[SchemaStep, ...]

    @classmethod
    def of(cls, url: str, version: int, floor: int) -> Self:
        """Describe a store's schema, including its pending migration steps."""
        engine = "postgres" if is_postgres(url) else "sqlite"
        return cls(engine, version, floor, newest(engine), tuple(pending(engine, version)))

    @property
    def usable(self) -> bool:
        """Whether this code may write to the store: no migration is pending, and the schema is not too new."""
        return not self.pending and self.floor <= self.newest


def read_schema_state(url: str) -> SchemaState:
    """Read the schema's state without changing it. Raises SettingsError, StoreUnavailable or TablesMissing."""
    if is_cluster(url):
        from relet.store.cluster import config, maintenance

        return SchemaState.of(url, *maintenance.schema_version(config.locate(url)))
    return SchemaState.of(url, *(_postgres_version(url) if is_postgres(url) else _sqlite_version(url)))


def bring_up_to_date(url: str, report: Report | None = None) -> int:
    """Run the pending migration steps and return their number.

    Workers may keep running. If two processes migrate at once, each step runs only once.
    """
    if is_postgres(url):
        require_psycopg()
        from relet.store.postgres.open import migrate_postgres

        return migrate_postgres(url, report)
    if is_cluster(url):
        from relet.store.cluster import config, maintenance

        return maintenance.migrate(config.locate(url), report)
    missing = read_schema_state(url).pending
    open_store(url, keys=PLAIN).close()  # Opening a SQLite file migrates it, which needs no key.
    for step in missing:
        if report:
            report(step)
    return len(missing)


def _postgres_version(url: str) -> tuple[int, int]:
    require_psycopg()
    from relet.store.postgres.address import Address
    from relet.store.postgres.db_connection import PostgresDbConnection
    from relet.store.postgres.migrate import version

    with closing(PostgresDbConnection(Address.parse(url))) as db:
        return version(db)


def _sqlite_version(url: str) -> tuple[int, int]:
    from relet.store.sqlite.migrate import intact_version
    from relet.store.sqlite.open import temporary_connection

    file = Path(urlsplit(url).path.removeprefix("/"))
    if not file.is_file():
        return 0, 0
    with temporary_connection(url, file) as driver:
        return intact_version(driver.execute, url)
