"""Detect dead workers on this host with file locks, which the kernel releases when a process exits.

Each worker locks a file, named after its session id, in a local directory. If the file exists but is not locked, the
worker is dead. The store records the host's boot id and the directory's device and inode for each worker. Only a
process that sees that same directory may declare the worker dead.

A missing file proves nothing, because it may have been cleaned up. The worker then counts as dead only when its lease
expires. Process ids are not used, because they get reused.
"""

from __future__ import annotations

import os
import re
import stat
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from errno import EDQUOT, ENOSPC
from pathlib import Path

from relet.errors import SettingsError
from relet.runtime.clock import MS, is_other_boot, pause
from relet.runtime.events import Emitter, silent
from relet.runtime.platform import locks
from relet.store.port.rows import SessionRow
from relet.work.system.fork_safety import at_fork, redirect_to_null
from relet.work.system.host import host_name

_NAME = re.compile("[0-9a-f]{32}[.]lock")


class LivenessLocks:
    """The lock files in one directory that show which workers on this host are still alive."""

    def __init__(self, directory: str, boot: str, emit: Emitter = silent) -> None:
        """Use `directory`, or the user's default one if it is empty. Raises SettingsError if it cannot be used."""
        self.boot = boot
        self._path = Path(directory) if directory else locks.default_directory()
        self._held: dict[bytes, int] = {}
        self._emit = emit
        self._has_warned = False
        info = _ensure_directory(self._path)
        self.directory_id = f"{info.st_dev}:{info.st_ino}" if info is not None else ""
        """The lock directory's `device:inode`, which lets two processes check that they see the same directory.

        Empty if there is no room for the directory. A dead worker is then detected only when its lease expires.
        """
        at_fork(in_child=self._in_forked_child)

    def _in_forked_child(self) -> None:
        """In a forked child, let go of the worker's lock files, or they would stay locked after the worker dies."""
        redirect_to_null(self._held.values())

    def _file(self, session_id: bytes) -> Path:
        return self._path / f"{session_id.hex()}.lock"

    def hold(self, session_id: bytes) -> None:
        """Create and lock the file that shows that the worker with this session id is alive.

        The lock lasts until `release` is called or this process exits. The file stays empty, so that it needs no
        space. Raises OSError if it cannot be created even so.
        """
        fd = locks.open_lock_file(self._file(session_id), create=True)
        while not locks.try_lock(fd):  # Another worker may briefly hold the lock to test if this one is alive.
            pause(MS)
        self._held[session_id] = fd

    def release(self, session_id: bytes) -> None:
        """Delete and unlock the worker's lock file, because the worker no longer uses this session id.

        The file must be deleted, because an existing but unlocked file would mark the worker as dead.
        """
        fd = self._held.pop(session_id, None)
        if fd is not None:
            locks.delete_lock_file(self._file(session_id), fd)

    def close(self) -> None:
        """Release all locks of this process."""
        for session_id in self._held.copy():
            self.release(session_id)

    def free(self) -> list[bytes]:
        """Return the ids of the workers that appear to have died: their lock file exists but is not locked.

        This does not query the store. If this worker's own file has been deleted, it warns once.
        """
        if not self.directory_id:
            return []
        held_before = self._held.copy()  # Another thread may create or release a lock during the listing.
        session_ids = self._list_sessions()
        is_deleted = any(own not in session_ids and own in self._held for own in held_before)
        if is_deleted and not self._has_warned:
            self._has_warned = True
            self._emit("worker.lock_file_deleted", directory=str(self._path))
        return [session_id for session_id in session_ids if session_id not in self._held and self._is_free(session_id)]

    def _list_sessions(self) -> list[bytes]:
        try:
            return [bytes.fromhex(file.stem) for file in self._path.iterdir() if _NAME.fullmatch(file.name)]
        except FileNotFoundError:
            return []

    def dead(self, sessions: Iterable[SessionRow]) -> list[SessionRow]:
        """Return the workers in `sessions` whose lock files prove that their process has exited."""
        return [row for row in sessions if self._is_checkable(row) and self._is_free(row.id)]

    def _is_checkable(self, row: SessionRow) -> bool:
        if is_other_boot(row.host_boot, self.boot):
            return False
        same_directory = bool(self.directory_id) and self._is_same_place(row)
        return same_directory and row.ended_at is None and row.id not in self._held

    def _is_same_place(self, row: SessionRow) -> bool:
        device, _, inode = row.lock_place.partition(":")
        own_device, _, own_inode = self.directory_id.partition(":")
        # The root file system of a restarted container can have another device number, but its host name stays.
        return inode == own_inode and (device == own_device or row.host == host_name())

    def _is_free(self, session_id: bytes) -> bool:
        """Return whether this worker's lock file exists but is unlocked, which means that the worker has died."""
        try:
            fd = locks.open_lock_file(self._file(session_id))
        except OSError:
            return False
        try:
            return locks.try_lock(fd)
        except OSError:
            return False
        finally:
            locks.unlock_and_close(fd)

    def forget(self, session_id: bytes) -> None:
        """Delete the lock file of a worker that has ended, or whose jobs were recovered after it died."""
        with suppress(OSError):
            self._file(session_id).unlink()


def _ensure_directory(path: Path) -> os.stat_result | None:
    """Create the directory if necessary, and return its status. Return None if its file system has no room for it.

    It must belong to this user or root, because its parent may be world-writable.
    """
    info = None
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        info = path.lstat()
        tempfile.TemporaryFile(dir=path).close()  # The directory may exist on a read-only file system.
    except OSError as error:
        if error.errno not in (ENOSPC, EDQUOT):
            raise SettingsError(
                f"lock_dir: {path} cannot be used: {error.strerror or error}.\n"
                "Without it, a dead worker is noticed only when its lease expires.\n"
                "Choose a local directory that this user can write to, for example: RELET_LOCK_DIR=/run/relet"
            ) from None
    if info is not None and not (stat.S_ISDIR(info.st_mode) and locks.has_trusted_owner(info)):
        raise SettingsError(
            f"lock_dir: {path} is not a directory that the current user owns.\n"
            "Workers keep lock files there to show that they are alive, and another owner could tamper with those "
            "files.\n"
            "Choose another directory, for example: RELET_LOCK_DIR=/run/relet"
        )
    return info
