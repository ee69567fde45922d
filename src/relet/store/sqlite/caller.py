"""Detect when Relet waits for SQLite's write lock while the calling code itself holds that lock.

This deadlock happens if the application has a transaction open on the same file through `sqlite3`. The check runs only
after a call has already waited for the lock, so it can afford to take some milliseconds.
"""

from __future__ import annotations

import gc
import os
import sqlite3
import sys
import threading
import weakref
from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any

from relet.introspection.aiosqlite import unwrap_aiosqlite
from relet.introspection.heap import live_instances
from relet.runtime.threads import Thread
from relet.store.connections.caller import caller_id
from relet.store.connections.proxies import without_proxies

_CHECKOUTS: ContextVar[tuple[tuple[weakref.ref[Any], int], ...]] = ContextVar("relet_pooled", default=())
"""The SQLAlchemy connections that the current code has checked out, each with its asyncio task's or thread's id."""


def listen_to_pools() -> None:
    """Start recording which async task or thread takes each connection from a SQLAlchemy pool.

    Relet uses this to detect a deadlock in which its own caller holds SQLite's write lock. A pooled connection is not
    tied to a thread, so its user would otherwise be unknown.
    """
    pools: Any = sys.modules.get("sqlalchemy.pool")
    event: Any = sys.modules.get("sqlalchemy.event")
    if pools is not None and event is not None and not event.contains(pools.Pool, "checkout", _record_checkout):
        event.listen(pools.Pool, "checkout", _record_checkout)


def _record_checkout(_connection: object, _record: object, proxy: Any) -> None:
    """Record that a connection was checked out of a SQLAlchemy pool, and forget connections that have been returned.

    SQLAlchemy's proxy for a connection is valid only until the connection is returned.
    """
    _CHECKOUTS.set(
        (
            *(checkout for checkout in _CHECKOUTS.get() if _driver_connection(checkout[0]) is not None),
            (weakref.ref(proxy), caller_id()),
        )
    )


def _driver_connection(ref: weakref.ref[Any]) -> Any:
    """Return the `sqlite3` connection behind a SQLAlchemy proxy (also through aiosqlite), or None if it is back in the
    pool.
    """
    proxy = ref()
    if proxy is None or not proxy.is_valid:
        return None
    # SQLAlchemy has `driver_connection` since 1.4.24.
    return unwrap_aiosqlite(getattr(proxy, "driver_connection", None) or proxy.connection)


def _django_write_lock_holders() -> list[object]:
    """Return this thread's Django connections that are certain to hold SQLite's write lock.

    They are inside an `atomic()` block with the transaction mode IMMEDIATE or EXCLUSIVE. In other modes, the
    transaction may only have read. Django has these modes since version 5.1.
    """
    db: Any = sys.modules.get("django.db")
    if db is None or not sys.modules["django.conf"].settings.configured or sys.modules["django"].VERSION < (5, 1):
        return []
    return [
        wrapper.connection
        for wrapper in db.connections.all(initialized_only=True)
        if wrapper.in_atomic_block and getattr(wrapper, "transaction_mode", None) in ("IMMEDIATE", "EXCLUSIVE")
    ]


def close_abandoned() -> None:
    """Run the garbage collector if a forgotten `sqlite3` connection may still be holding the write lock.

    For example, a task may have raised before its commit. Its connection is part of a reference cycle, so it stays open
    until the garbage collector runs. In a process that is only waiting for the lock, that would never happen.
    """
    # `live_instances` omits the objects frozen by `gc.freeze`, so if there are any, collect without looking.
    frozen_count = gc.get_freeze_count()
    if frozen_count or any(_in_transaction(candidate) for candidate in live_instances(sqlite3.Connection)):
        gc.collect()


def caller_has_open_transaction(file: str, origins: Mapping[int, tuple[str, int]]) -> bool:
    """Return whether the caller has a transaction open on this file through `sqlite3`.

    `origins` maps the `id` of each known connection to its file and to the task or thread that created it.
    """
    caller = caller_id()
    # An asyncio task that waits for a SQLite lock blocks its whole thread, so check the thread's connections too.
    caller_ids = (caller, threading.get_ident())
    pooled = [
        _driver_connection(ref) for ref, owner in _CHECKOUTS.get() if owner == caller
    ] + _django_write_lock_holders()
    for candidate in live_instances(sqlite3.Connection):
        if _in_transaction(candidate):
            path, creator = origins.get(id(candidate)) or (None, caller)
            if path not in (None, file):
                continue
            # Query a connection for its file name only if the calling code owns that connection.
            # Any other connection may be in use or closing.
            is_mine = any(candidate is without_proxies(connection) for connection in pooled) or (
                creator in caller_ids and _is_thread_bound(candidate)
            )
            if is_mine and (path or _file_of(candidate)) == file:
                return True
    return False


def _in_transaction(connection: sqlite3.Connection) -> bool:
    try:
        return connection.in_transaction
    except sqlite3.ProgrammingError:  # The connection is closed.
        return False


def _file_of(connection: sqlite3.Connection) -> str:
    """Return the real path of the connection's database, or "".

    The current thread must be allowed to use the connection.
    """
    try:
        cursor = sqlite3.Cursor(connection)
        return os.path.realpath(cursor.execute("pragma database_list").fetchone()[2])
    except sqlite3.Error:
        return ""


def _is_thread_bound(connection: sqlite3.Connection) -> bool:
    """Return whether only the thread that created the connection may use it (`check_same_thread`)."""
    refused: list[bool] = []

    def probe() -> None:
        try:
            connection.cursor().close()
        except sqlite3.ProgrammingError:
            # The error means either "wrong thread" or "connection closed". An open transaction rules out the latter.
            refused.append(_in_transaction(connection))

    thread = Thread(target=probe)
    thread.start()
    thread.join()
    return any(refused)
