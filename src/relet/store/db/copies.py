"""Tell a copy of a store from its original.

A copy is recognized only by signs that cannot mislead: the mark that `relet backup` writes into a SQLite file,
PostgreSQL's object ids, and a second name. A store without any of them is the original. The setting `copy_name` guards
the copies that have no such sign, such as snapshots.
"""

from __future__ import annotations

from collections.abc import Sequence

from relet.errors import Refused, SettingsError
from relet.store.db.db_connection import Tx

COPY_PREFIX = "copy-"
"""Begins the name that `relet detach` gives a store, so that one which was only renamed by hand is not taken for it."""

IS_COPY = "the store is a copy or a restored backup, so it starts no job and sends nothing"
COPY_ADVICE = "if it replaces its original, run: relet adopt; to empty it for staging, run: relet detach ADDRESS"


def is_copy(tx: Tx) -> bool:
    return bool(tx.all("origin_is_copy")[0][0])


def adopt(tx: Tx, *, nothing_lost: bool) -> None:
    if len(tx.all("origin")) > 1:
        raise Refused(
            "A dump was loaded over another store, so this one holds the rows of both. Nothing was changed. "
            "Restore the dump into a database without Relet's tables, or empty this store with relet detach."
        )
    tx.all("origin_record_home")
    tx.run("origin_adopt_whole" if nothing_lost else "origin_adopt")


def is_detached_as(copy_name: str, origins: Sequence[str]) -> bool:
    """Return whether a store with these names is the one that `relet detach` has emptied for this copy."""
    return list(origins) == [COPY_PREFIX + copy_name]


def require_detached(copy_name: str, origins: Sequence[str]) -> None:
    """Raise SettingsError unless a store with these names is the copy that the setting `copy_name` names."""
    if not is_detached_as(copy_name, origins):
        raise SettingsError(
            f"The store has not been detached as the copy {copy_name!r}, so it may hold its original's jobs and "
            "receivers. Nothing was run or written. If it is the original, correct the store's URL, or remove the "
            "setting copy_name. If it is a copy, delete everything in it with: relet detach ADDRESS"
        )
