"""Files beside a SQLite database, in which workers extend their leases while another connection has the write lock.

A file holds the time at which one session's lease ends, on the host's monotonic clock. It is created by the session's
first long wait for the lock, and deleted when the session ends. It is never synced, because no lease outlasts a reboot.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from relet.runtime.clock import FAR_PAST

_OPEN_FLAGS = os.O_WRONLY | os.O_CREAT | getattr(os, "O_NOFOLLOW", 0)


class LeaseFiles:
    """The lease files of one database."""

    def __init__(self, database: Path) -> None:
        self._database = database

    def extend(self, session_id: bytes, until: int) -> bool:
        """Record when a lease ends. Return False if the file cannot be written."""
        path = self._path(session_id)
        try:
            # Overwrite the time in place, because a reader would take a truncated file for an expired lease.
            with os.fdopen(os.open(path, _OPEN_FLAGS, 0o600), "wb") as file:
                file.write(b"%20d" % until)
            path.chmod(0o644)  # The workers of other users must be able to read it, whatever the umask is.
        except OSError:
            return False
        return True

    def extended_until(self, session_id: bytes) -> int:
        """Return when a lease ends according to its file, or `FAR_PAST` if it has none."""
        try:
            return int(self._path(session_id).read_bytes())
        except (OSError, ValueError):
            return FAR_PAST

    def delete(self, session_id: bytes) -> None:
        with suppress(OSError):
            self._path(session_id).unlink()

    def _path(self, session_id: bytes) -> Path:
        return Path(f"{self._database}-lease-{session_id.hex()}")
