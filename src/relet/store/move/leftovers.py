"""Find SQLite stores whose jobs were left behind because the store URL was changed without `relet move`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from relet.errors import ReletError
from relet.store.db.moved import MOVE_TABLE
from relet.store.db.tables import SQLITE_PREFIX
from relet.store.open import store_location

_SUFFIXES = (".db", ".sqlite", ".sqlite3")
_LIVE_WORKER = "select 1 from relet_session where ended_at is null and renewed_at + lease_us > ?"


def abandoned_stores(folder: Path, current_url: str, now: int) -> Iterator[tuple[Path, int]]:
    """Yield each other store in the folder that has unfinished jobs and no worker, with the number of those jobs.

    Backups, closed stores and files that cannot be read are skipped. No store is migrated.
    """
    for file in sorted(file for suffix in _SUFFIXES for file in folder.glob(f"*{suffix}")):
        with suppress(OSError, ReletError):
            is_other_file = file.is_file() and str(file.resolve()) != store_location(current_url)
            if is_other_file and (jobs := _count_abandoned_jobs(file, now)):
                yield file, jobs


def _count_abandoned_jobs(file: Path, now: int) -> int:
    from relet.store.sqlite.open import temporary_connection
    from relet.store.sqlite.tx import statements

    with temporary_connection(f"sqlite:///{file}", file) as driver:
        is_backup = driver.execute("pragma journal_mode") != [("wal",)]
        has_moved = driver.execute(f"pragma table_info({SQLITE_PREFIX}{MOVE_TABLE})")
        if is_backup or has_moved or driver.execute(_LIVE_WORKER, (now,)):
            return 0
        return driver.execute(statements()["count_unfinished"].sql)[0][0]
