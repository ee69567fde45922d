"""Find SQLite stores whose jobs were left behind because the store URL was changed without `relet move`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from relet.errors import ReletError
from relet.store.db.moved import MOVE_TABLE
from relet.store.db.tables import SQLITE_PREFIX
from relet.store.open import store_location

_SUFFIXES = (".db", ".sqlite", ".sqlite3")
_LIVE_WORKER = "select 1 from relet_session where ended_at is null and renewed_at + lease_us > ?"
_WORKER_SEEN = "select coalesce(max(coalesce(ended_at, renewed_at)), 0) from relet_session"
_OLDEST_UNFINISHED = """select created_at from relet_job where id in (
    select min(job_id) from relet_waiting union all select min(job_id) from relet_scheduled
    union all select min(job_id) from relet_ready union all select min(job_id) from relet_running) order by id limit 1"""


class AbandonedStore(NamedTuple):
    """A SQLite store that has unfinished jobs and no worker."""

    file: Path
    jobs: int
    since_at: int
    """When the old database was last used.

    This is when its last worker was seen, or when its oldest unfinished job was enqueued, whichever is later.
    """


def abandoned_stores(folder: Path, current_url: str, now: int) -> Iterator[AbandonedStore]:
    """Yield each other store in the folder that has unfinished jobs and no worker.

    Backups, closed stores and files that cannot be read are skipped. No store is migrated.
    """
    for file in sorted(file for suffix in _SUFFIXES for file in folder.glob(f"*{suffix}")):
        with suppress(OSError, ReletError):
            is_other_file = file.is_file() and str(file.resolve()) != store_location(current_url)
            if is_other_file and (store := _read_if_abandoned(file, now)):
                yield store


def move_started_at(url: str) -> int | None:
    """Return when an unfinished `relet move` began to copy data into this database, or None if there is no such move."""
    from relet.store.move.protocol import open_database

    with closing(open_database(url)) as database:
        database.load()
        return database.record.started_at if database.record else None


def _read_if_abandoned(file: Path, now: int) -> AbandonedStore | None:
    from relet.store.sqlite.open import temporary_connection
    from relet.store.sqlite.tx import statements

    with temporary_connection(f"sqlite:///{file}", file) as driver:
        is_backup = driver.execute("pragma journal_mode") != [("wal",)]
        has_moved = driver.execute(f"pragma table_info({SQLITE_PREFIX}{MOVE_TABLE})")
        if is_backup or has_moved or driver.execute(_LIVE_WORKER, (now,)):
            return None
        if not (oldest := driver.execute(_OLDEST_UNFINISHED)):
            return None
        jobs = driver.execute(statements()["count_unfinished"].sql)[0][0]
        return AbandonedStore(file, jobs, max(oldest[0][0], driver.execute(_WORKER_SEEN)[0][0]))
