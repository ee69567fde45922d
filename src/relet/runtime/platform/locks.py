"""Exclusive file locks, which the operating system releases when their process exits.

A lock belongs to one open descriptor, so it also excludes other threads of the same process.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path

from relet.runtime.platform.host import mounts

if sys.platform == "win32":
    import msvcrt

    _OPEN_FLAGS = os.O_RDWR | os.O_BINARY
    _LOCK_FILE_MODE = 0o600

    _LOCKED_BYTE = 0x4000_0200
    """The offset of the one byte that is locked on Windows to represent a lock on the whole file.

    Windows blocks reads and writes of a locked byte, so this byte must never hold data. It lies in a page that SQLite
    leaves unused, right after the 512 bytes that SQLite locks itself (sqlite.org/fileformat.html, "The Lock-Byte
    Page").
    """

    def try_lock(fd: int) -> bool:
        """Lock an open file until `unlock_and_close`, without waiting. Return False if it is already locked."""
        try:
            _set_lock(fd, msvcrt.LK_NBLCK)
        except OSError:  # Windows raises PermissionError. Wine sets no error number, so an earlier error is repeated.
            return False
        return True

    def unlock_and_close(fd: int) -> None:
        """Close a file, and release its lock if this descriptor holds it."""
        with suppress(OSError):  # Closing alone would also release the lock, but Windows may delay that.
            _set_lock(fd, msvcrt.LK_UNLCK)
        os.close(fd)

    def _set_lock(fd: int, mode: int) -> None:
        os.lseek(fd, _LOCKED_BYTE, os.SEEK_SET)
        try:
            msvcrt.locking(fd, mode, 1)
        finally:
            os.lseek(fd, 0, os.SEEK_SET)

    def open_creation_lock(database: Path) -> int:
        """Open the file to lock while creating a SQLite database. On Windows, that is the database file itself."""
        return os.open(database, _OPEN_FLAGS | os.O_CREAT)

else:
    import fcntl

    _OPEN_FLAGS = os.O_RDWR | os.O_NOFOLLOW
    _LOCK_FILE_MODE = 0o1600
    """The mode includes the sticky bit, which keeps `systemd-tmpfiles` from deleting an old file.

    A shared lock on the directory would do that too, but would block `open_creation_lock` for a database there.
    """

    def try_lock(fd: int) -> bool:
        """Lock an open file until `unlock_and_close`, without waiting. Return False if it is already locked."""
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def unlock_and_close(fd: int) -> None:
        """Close a file, and release its lock if this descriptor holds it."""
        os.close(fd)

    def open_creation_lock(database: Path) -> int:
        """Open the file that must be locked while a SQLite database is being created, and return its descriptor.

        On POSIX systems, this is the database's directory. The database file itself cannot be used, because closing any
        descriptor of it would release SQLite's own locks on that file.
        """
        return os.open(database.parent, os.O_RDONLY)


def open_lock_file(path: Path, *, create: bool = False) -> int:
    """Open a file for `try_lock`. With `create`, the file must be new, and only this user may open it."""
    return os.open(path, _OPEN_FLAGS | (os.O_CREAT | os.O_EXCL if create else 0), _LOCK_FILE_MODE)


def delete_lock_file(path: Path, fd: int) -> None:
    """Delete, unlock and close a locked file.

    The file is deleted before it is unlocked, so that no other process can find it unlocked. Windows cannot delete an
    open file, so there it is deleted after it is closed.
    """
    with suppress(OSError):
        path.unlink()
    unlock_and_close(fd)
    with suppress(OSError):
        path.unlink(missing_ok=True)


def default_directory() -> Path:
    """Return the default lock directory, which is the same for all processes of a user on this host."""
    if not hasattr(os, "getuid"):
        import tempfile  # This module is slow to import, and every SQLite store imports this file.

        return Path(tempfile.gettempdir()) / "relet-locks"  # On Windows, each user has a temporary directory.
    # All workers of a user must find the same directory, whether a login shell, cron or a service manager started them.
    # Use /tmp, because /run/user/… exists only during a login, and $TMPDIR varies between processes.
    return Path("/dev/shm" if _is_pod_without_tmp_volume() else "/tmp") / f"relet-{os.getuid()}"


def _is_pod_without_tmp_volume() -> bool:
    """Return whether a restart of this container would empty /tmp, but keep /dev/shm, which belongs to its pod."""
    return "KUBERNETES_SERVICE_HOST" in os.environ and "/tmp" not in dict(mounts()) and os.access("/dev/shm", os.W_OK)


def has_trusted_owner(info: os.stat_result) -> bool:
    """Return whether a file belongs to this user or to root. Windows reports no owner, so every file is trusted."""
    return not hasattr(os, "getuid") or info.st_uid in (0, os.getuid())
