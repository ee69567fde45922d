"""What SQLite takes for granted after a fork, made true.

A child inherits the connections of its parent, but none of the locks on their files. SQLite does not know that: it believes
that the child, too, holds the shared lock by which every connection to a file in WAL mode is seen. So whoever else is the last
to close the file would delete the log into which the child writes on. The child takes these locks as soon as it is there, and
its parent waits for that.
"""

from __future__ import annotations

import fcntl
import os
import select
from collections.abc import Callable, Iterable
from contextlib import suppress

SHARED = (0x40000002, 510)
"""The bytes of a database file that the shared lock covers (SQLite, os_unix.c: SHARED_FIRST, SHARED_SIZE)."""

IN_USE = (128, 1)
"""That of the index of its log by which one sees that the index is in use (UNIX_SHM_DMS)."""

PATIENCE_S = 1.0


class Forks:
    """Lets the children of this process hold what they seem to hold."""

    def __init__(self, files: Callable[[], Iterable[str]]) -> None:
        """`files` says which files others than apsw have open."""
        self._files = files
        self._here: tuple[int, int] | None = None
        os.register_at_fork(before=self._before, after_in_parent=self._in_parent, after_in_child=self._in_child)

    def _before(self) -> None:
        self._here = os.pipe() if tuple(self._files()) else None

    def _in_parent(self) -> None:
        if self._here is not None:
            (ready, done), self._here = self._here, None
            os.close(done)
            select.select([ready], [], [], PATIENCE_S)  # readable at the end: the child has closed it, or has ended
            os.close(ready)

    def _in_child(self) -> None:
        if self._here is not None:
            for file in self._files():
                _hold(file, *SHARED)
                _hold(f"{file}-shm", *IN_USE)
            for end in self._here:
                os.close(end)
            self._here = None


def _hold(file: str, start: int, length: int) -> None:
    """Take a shared lock for this process. The descriptor stays open: to close it would be to give up all locks on the file."""
    with suppress(OSError):
        descriptor = os.open(file, os.O_RDWR)
        fcntl.lockf(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB, length, start)
