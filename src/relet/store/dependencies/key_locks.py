"""Lock unique keys, so that the calls on one key take effect one after another.

A transaction locks a key before it creates, changes, replaces or retries a job with that key, and keeps the lock until
it ends. A call that is dropped or refused takes no lock, and neither does the end of a job. SQLite has a single writer,
so nothing is locked there.

The functions here yield SQL statements and do no I/O.
"""

from __future__ import annotations

from collections.abc import Collection

from relet.store.db.db_connection import SqlScript, SqlStep

UniqueKey = tuple[str, str]
"""A task name and a unique key."""


def lock_keys(keys: Collection[UniqueKey], if_free: Collection[UniqueKey] = ()) -> SqlScript[set[UniqueKey]]:
    """Lock all of `keys` in sorted order, unless a job holds one of them that is also in `if_free`.

    Returns the keys in `if_free` that are held. If there are any, nothing was locked.
    """
    rows = [{"task": task, "key": key, "if_free": int((task, key) in if_free)} for task, key in sorted(keys)]
    return {(task, key) for task, key in (yield SqlStep("unique_lock", rows, fetch=True))}


def lock_free_keys(keys: Collection[UniqueKey]) -> SqlScript[set[UniqueKey]]:
    """Lock those of `keys` that no job holds, and return them."""
    free = set(keys)
    while held := (yield from lock_keys(free, if_free=free)):
        free -= held
    return free
