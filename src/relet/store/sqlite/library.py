"""Keep the locks on a SQLite file valid across libraries and forks, and detect when the caller holds the write lock.

This process must never have a database file open with both apsw and `sqlite3` at once. File locks belong to the
process. When one library closes the file, that also drops the locks that the other library relies on, which can corrupt
the database (sqlite.org, "How To Corrupt An SQLite Database File", 2.2).

Relet prefers apsw, which bundles a recent SQLite. A Python audit hook notices when the application is about to open the
same file with `sqlite3`. It then closes Relet's apsw connections between two transactions, and Relet uses `sqlite3` for
that file from then on.
"""

from __future__ import annotations

import gc
import os
import select
import sqlite3
import sys
import threading
import weakref
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import unquote

import apsw

from relet.introspection.aiosqlite import unwrap_aiosqlite
from relet.introspection.heap import live_instances
from relet.runtime.clock import MS, pause
from relet.runtime.platform.processes import register_at_fork
from relet.runtime.threads import Thread
from relet.store.connections.caller import caller_id
from relet.store.connections.proxies import without_proxies
from relet.store.db.db_connection import SelfDeadlock

SWITCH_TIMEOUT_S = 5.0
"""How long the application's call to `sqlite3.connect` may block while Relet closes the same database file.

Relet uses another SQLite library (apsw), and the two must not share a file. Relet finishes its open transactions before
it closes the file. Five seconds is also the default lock timeout of `sqlite3`.
"""
SWITCH_TRIES = 20

DEADLOCK_CHECK_AFTER_US = 250 * MS
"""How long to wait for the write lock before the expensive check whether the calling code itself holds it."""

BUSY_RETRIES = 5_000
"""How many times to try, once per millisecond, to read the file name of a busy apsw connection."""


# ── One library for each file ──


class LibraryUser(Protocol):
    """A SQLite connection that Relet can close in order to switch from the apsw library to `sqlite3`.

    It is closed only between transactions, and reopens on its next use.
    """

    def close_between_transactions(self, timeout_s: float) -> str:
        """Close the connection as soon as it is idle. Return "", or the reason why it could not be closed."""
        ...


class _StoreFile:
    """Tracks which SQLite library (apsw or sqlite3) this process uses for one database file."""

    def __init__(self) -> None:
        self.shared = False
        """Whether the application opens this database file with `sqlite3`, so that Relet must not use apsw for it."""
        self.holders: weakref.WeakSet[LibraryUser] = weakref.WeakSet()
        """The connections that have the file open through apsw."""


class Libraries:
    """Tracks whether this process uses apsw or `sqlite3` for each database file, so that it never uses both at once."""

    def __init__(self) -> None:
        self._files: dict[str, _StoreFile] = {}
        self._reported_missing: dict[str, tuple[int, int] | None] = {}
        self._lock = threading.RLock()
        self._opening = threading.local()
        self._sqlite3_connections: dict[int, tuple[str, int]] = {}
        """The `sqlite3` connections that the application itself has opened to a Relet database.

        The key is `id(connection)`. The value has the file's path and the id of the thread or asyncio task that opened
        it.
        """
        self._hooked = False

    def register_apsw_user(self, path: Path, holder: LibraryUser) -> bool:
        """Register the connection `holder` as using apsw for this file. Return False if it must use `sqlite3` instead.

        If the application later opens the file with `sqlite3`, the registered connections are closed.
        """
        with self._lock:
            self._install_hooks()
            file = self._files.get(real := os.path.realpath(path))
            if file is None:
                file = self._files[real] = _StoreFile()
                file.shared = _is_open_without_apsw(real)
                listen_to_pools()
            if file.shared:
                # Remove this connection from those that are closed when Relet switches from apsw to `sqlite3`.
                # It is reopening with `sqlite3` already, and trying to close it again would deadlock.
                file.holders.discard(holder)
            else:
                file.holders.add(holder)
            return not file.shared

    def switch_to_sqlite3(self, path: Path) -> None:
        """Make Relet use `sqlite3` instead of apsw for this file, because the application opens it with `sqlite3`.

        Raises sqlite3.OperationalError if an apsw connection is in a transaction and cannot be closed.
        """
        with self._lock:
            self._install_hooks()
            file = self._files.setdefault(os.path.realpath(path), _StoreFile())
        _switch_to_sqlite3(file, str(path))

    def uses_sqlite3(self, path: Path) -> bool:
        """Return whether the file must be opened with `sqlite3` instead of apsw."""
        file = self._files.get(os.path.realpath(path))
        return file is not None and file.shared

    def raise_if_caller_holds_lock(self, file: str, url: str) -> None:
        """Raise UsageError if the caller is waiting for the write lock that its own `sqlite3` transaction holds."""
        known = self._files.get(file)
        if known is not None and not known.shared:
            return
        close_abandoned()
        if caller_has_open_transaction(file, self._sqlite3_connections):
            raise SelfDeadlock(
                f"SQLite store {url}: the calling code has its own transaction open on this file, so this call would "
                "wait forever. Nothing was done. To write a job in that transaction, use task.options(tx=connection) "
                "or wrap the code in app.bind(connection). To change a schedule in it, pass tx=connection. Otherwise "
                "make this call after the commit."
            )

    def is_first_report(self, path: Path, gone: tuple[int, int] | None) -> bool:
        """Return True only on the first call for a deleted or replaced file, so that the process reports it once.

        `gone` identifies the file that used to be at `path`, as (device, inode).
        """
        with self._lock:
            before = self._reported_missing.get(str(path))
            self._reported_missing[str(path)] = gone
            return before != gone

    def _install_hooks(self) -> None:
        if not self._hooked:
            self._hooked = True
            sys.addaudithook(self._on_audit_event)
            register_at_fork(after_in_child=self._reset_lock)
            ForkLockHandlers(lambda: [path for path, file in self._files.copy().items() if file.shared])

    def _reset_lock(self) -> None:
        """Replace the lock in a forked child, where the thread that may have held it no longer exists."""
        self._lock = threading.RLock()

    def _on_audit_event(self, event: str, args: tuple[Any, ...]) -> None:
        """Handle the two audit events of `sqlite3.connect`. Python calls this for every event, so it must be fast."""
        if event == "sqlite3.connect":
            self._opening.path = path = _path(args[0])
            self._switch_if_store(path)
        elif event == "sqlite3.connect/handle":
            # Check again, because Relet may have opened the file with apsw while `sqlite3.connect` was running.
            # Closing apsw's connections now is safe, because the new `sqlite3` connection holds no locks yet.
            path = getattr(self._opening, "path", "")
            if self._switch_if_store(path):
                self._sqlite3_connections[id(args[0])] = path, caller_id()
            else:
                # Python reuses object ids, so drop any stale entry that an earlier connection left under this id.
                self._sqlite3_connections.pop(id(args[0]), None)

    def _switch_if_store(self, path: str) -> bool:
        """Switch to `sqlite3` for a file that the application is about to open. Return False if it is not a store."""
        file = self._files.get(path) or self._find_hard_link(path) if path else None
        if file is not None:
            _switch_to_sqlite3(file, path)
        return file is not None

    def _find_hard_link(self, path: str) -> _StoreFile | None:
        """Return the known store file that `path` is a hard link to, if any."""
        with suppress(OSError):
            stat = Path(path).stat()
            for name, file in self._files.copy().items():
                with suppress(OSError):
                    if os.path.samestat(stat, Path(name).stat()):
                        return file
        return None


LIBRARIES = Libraries()
"""Records whether each store file is open with apsw or `sqlite3`. It is global, because file locks are per process."""


def _switch_to_sqlite3(file: _StoreFile, path: str) -> None:
    """Mark the file as used by `sqlite3`, and close all apsw connections to it."""
    file.shared = True
    listen_to_pools()
    for holder in list(file.holders):
        if why_file_is_busy := _close_apsw_connection(file, holder):
            raise sqlite3.OperationalError(f"{path} cannot be opened with sqlite3 right now: {why_file_is_busy}")
        file.holders.discard(holder)


def _close_apsw_connection(file: _StoreFile, holder: LibraryUser) -> str:
    """Close a connection that uses apsw. Return "", or the reason why it could not be closed in time."""
    why_busy = ""
    for _ in range(SWITCH_TRIES):
        why_busy = holder.close_between_transactions(SWITCH_TIMEOUT_S / SWITCH_TRIES)
        # Another thread may have closed it first. It can then be busy with `sqlite3`, waiting for the write lock.
        if not why_busy or holder not in file.holders:
            return ""
    return why_busy


def _path(database: Any) -> str:
    """Return the real path for an argument of `sqlite3.connect`, or "" for an in-memory or temporary database."""
    name = os.fsdecode(database)
    if name.startswith("file:"):
        name, _, query = name.removeprefix("file:").partition("?")
        if "mode=memory" in query:
            return ""
        if name.startswith("//"):
            name = "/" + name[2:].partition("/")[2]
        name = unquote(name.partition("#")[0])
    return "" if name in ("", ":memory:") else os.path.realpath(name)


def _is_open_without_apsw(path: str) -> bool:
    """Return whether this process already has the file open through something other than apsw, such as `sqlite3`.

    This detects connections that were opened before Relet began to watch the file.
    """
    try:
        file_stat = Path(path).stat()
        descriptors = tuple(Path("/dev/fd").iterdir())
    except OSError:
        return False  # The file does not exist yet.
    for descriptor in descriptors:
        with suppress(OSError):
            if os.path.samestat(file_stat, os.fstat(int(descriptor.name))):
                return not any(_has_open(connection, file_stat) for connection in apsw.connections())
    return False


def _has_open(connection: apsw.Connection, file_stat: os.stat_result) -> bool:
    for _ in range(BUSY_RETRIES):
        try:
            return os.path.samestat(file_stat, Path(connection.filename).stat())
        # Another thread is running a statement, so the file name cannot be read yet.
        except apsw.ThreadingViolationError:
            pause(1_000)
        except (OSError, apsw.Error):  # The connection is in memory or closed.
            return False
    return False


# ── The caller's own transaction ──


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
    """Return the `sqlite3` connection behind a SQLAlchemy proxy, or None if it is back in the pool.

    This also works through aiosqlite.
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

    If so, Relet would wait for a write lock that the calling code itself holds. The check for this deadlock runs only
    after a call has already waited for the lock, so it can afford to take some milliseconds.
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
    """Return the real path of the connection's database, or "". This thread must be allowed to use the connection."""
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


# ── Forks ──


SHARED_LOCK_RANGE = (0x40000002, 510)
"""The offset and length of the bytes that SQLite's shared lock covers (os_unix.c: SHARED_FIRST, SHARED_SIZE)."""

WAL_INDEX_LOCK_RANGE = (128, 1)
"""The offset and length of the lock that marks the WAL index file as in use (UNIX_SHM_DMS)."""

CHILD_TIMEOUT_S = 1.0


class ForkLockHandlers:
    """Locks the open SQLite files again in a forked process, because a fork does not inherit file locks.

    A child inherits its parent's connections, but not their file locks. One of these locks tells other processes that
    the database is in use. Without it, another process could think that it is the last user, and delete the write-ahead
    log that the child is still writing. The child therefore takes the locks right after the fork, and the parent waits
    until it has.
    """

    def __init__(self, files: Callable[[], Iterable[str]]) -> None:
        """`files` returns the database files that this process has open through `sqlite3`."""
        self._files = files
        self._pipe: tuple[int, int] | None = None
        register_at_fork(
            before=self._before_fork,
            after_in_parent=self._after_fork_in_parent,
            after_in_child=self._after_fork_in_child,
        )

    def _before_fork(self) -> None:
        self._pipe = os.pipe() if tuple(self._files()) else None

    def _after_fork_in_parent(self) -> None:
        if self._pipe is not None:
            (ready, done), self._pipe = self._pipe, None
            os.close(done)
            # Wait until the child has taken its file locks and closed the pipe, or has exited.
            select.select([ready], [], [], CHILD_TIMEOUT_S)
            os.close(ready)

    def _after_fork_in_child(self) -> None:
        if self._pipe is not None:
            for file in self._files():
                _take_shared_lock(file, *SHARED_LOCK_RANGE)
                _take_shared_lock(f"{file}-shm", *WAL_INDEX_LOCK_RANGE)
            for end in self._pipe:
                os.close(end)
            self._pipe = None


def _take_shared_lock(file: str, start: int, length: int) -> None:
    """Take a shared lock on a byte range of the file.

    The file is left open on purpose. Closing it would release every lock that this process holds on it.
    """
    import fcntl  # Only systems that can fork have this module.

    with suppress(OSError):
        descriptor = os.open(file, os.O_RDWR)
        fcntl.lockf(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB, length, start)
