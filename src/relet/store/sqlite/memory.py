"""Initialize an in-memory store by copying a template database.

Each test creates its own store, and running the migrations would take longer than most tests.
"""

from __future__ import annotations

from contextlib import closing, suppress
from functools import cache

import apsw

from relet.runtime.clock import SystemClock
from relet.runtime.forksafe import ProcessLock
from relet.store.sqlite.db_connection import SqliteDbConnection
from relet.store.sqlite.driver import ApswDriver, Driver
from relet.store.sqlite.migrate import migrate

_COPY_LOCK = ProcessLock()
"""Held while a thread checks that an in-memory database is empty and copies the initial tables into it.

Without the lock, the copy could overwrite another thread's data. A thread lock suffices, because only this process can
reach an in-memory database.
"""


def copy_template(db: SqliteDbConnection) -> None:
    """Create Relet's tables in an empty in-memory database, by copying a prebuilt template database.

    The new store gets a unique name. A database that is not empty is left unchanged.
    """
    with _COPY_LOCK.here(), db.outside_transaction() as driver:
        if _is_empty(driver):
            with closing(ApswDriver(":memory:")) as new:
                new.raw.deserialize("main", template_database())
                with driver.raw.backup("main", new.raw, "main") as copy:
                    copy.step()
            driver.execute("update relet_origin set name = lower(hex(randomblob(16)))")


def _is_empty(driver: Driver) -> bool:
    # If the database is locked, another connection is writing to it, so it must already have been initialized.
    with suppress(apsw.BusyError):
        return driver.execute("pragma page_count") == [(0,)]
    return False


@cache
def template_database() -> bytes:
    """Return a new, migrated store as a serialized database."""
    with closing(
        SqliteDbConnection(":memory:", lambda _: ApswDriver(":memory:"), SystemClock(), shared_memory=True)
    ) as db:
        migrate(db)
        return db.driver.raw.serialize("main")
