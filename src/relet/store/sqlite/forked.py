"""After a fork, make the child take the file locks that SQLite believes it already holds.

A child inherits its parent's connections, but not their file locks. One of these locks tells other processes that the
database is in use. Without it, another process could think that it is the last user, and delete the write-ahead log
that the child is still writing. The child therefore takes the locks right after the fork, and the parent waits until it
has.
"""

from __future__ import annotations

import os
import select
from collections.abc import Callable, Iterable
from contextlib import suppress

from relet.runtime.platform.processes import register_at_fork

SHARED_LOCK_RANGE = (0x40000002, 510)
"""The offset and length of the bytes that SQLite's shared lock covers (os_unix.c: SHARED_FIRST, SHARED_SIZE)."""

WAL_INDEX_LOCK_RANGE = (128, 1)
"""The offset and length of the lock that marks the WAL index file as in use (UNIX_SHM_DMS)."""

CHILD_TIMEOUT_S = 1.0


class ForkLockHandlers:
    """Locks the open SQLite files again in a forked process, because a fork does not inherit file locks."""

    def __init__(self, files: Callable[[], Iterable[str]]) -> None:
        """Arrange for each forked child to take its own locks on the open SQLite files.

        `files` returns the database files that this process has open through `sqlite3`.
        """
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
