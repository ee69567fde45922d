"""Ensure that this process never has a database file open with both apsw and `sqlite3` at once.

File locks belong to the process. When one library closes the file, that also drops the locks that the other library
relies on, which can corrupt the database (sqlite.org, "How To Corrupt An SQLite Database File", 2.2).

Relet prefers apsw, which bundles a recent SQLite. A Python audit hook notices when the application is about to open the
same file with `sqlite3`. It then closes Relet's apsw connections between two transactions, and Relet uses `sqlite3` for
that file from then on.
"""

from __future__ import annotations

import os
import sqlite3
import sys
import threading
import weakref
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import unquote

import apsw

from relet.runtime.clock import MS, pause
from relet.runtime.platform.processes import register_at_fork
from relet.store.connections.caller import caller_id
from relet.store.db.db_connection import SelfDeadlock
from relet.store.sqlite.caller import caller_has_open_transaction, close_abandoned, listen_to_pools
from relet.store.sqlite.forked import ForkLockHandlers

SWITCH_TIMEOUT_S = 5.0
"""How long the application's call to `sqlite3.connect` may block while Relet closes the same database file.

Relet uses another SQLite library (apsw), and the two must not share a file. Relet finishes its open transactions before
it closes the file. Five seconds is also the default lock timeout of `sqlite3`.
"""

DEADLOCK_CHECK_AFTER_US = 250 * MS
"""How long to wait for the write lock before checking whether the calling code itself holds it (a deadlock).

The check is delayed because it is expensive.
"""

BUSY_RETRIES = 5_000
"""How many times to try, once per millisecond, to read the file name of a busy apsw connection."""


class LibraryUser(Protocol):
    """A SQLite connection that Relet can close in order to switch from the apsw library to `sqlite3`.

    It is closed only between transactions, and reopens on its next use.
    """

    def close_between_transactions(self, timeout_s: float) -> str:
        """Close the connection as soon as it is idle.

        Returns "" on success, or else the reason why it could not be closed.
        """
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

        A process must not use both libraries on one file. If the application later opens the file with `sqlite3`, the
        registered connections are closed.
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
        """Return True only on the first call for a deleted or replaced database file, so that the process reports it
        once.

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
        """Handle the two audit events of `sqlite3.connect`.

        Python calls this for every audit event, so it must be fast.
        """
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
        """Switch Relet from the apsw driver to `sqlite3` for this file. Return False if it is not a Relet database.

        The application is about to open the file with `sqlite3`, and using both drivers at once could corrupt it.
        """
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
        if why_file_is_busy := holder.close_between_transactions(SWITCH_TIMEOUT_S):
            raise sqlite3.OperationalError(f"{path} cannot be opened with sqlite3 right now: {why_file_is_busy}")
        file.holders.discard(holder)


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
