"""A supervisor's state directory, which holds its lock, its control socket, its list of processes and the logs."""

from __future__ import annotations

import fcntl
import os
import socket
import sys
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from relet.errors import Refused, SettingsError

FOLDER = ".relet"
MAX_SOCKET_PATH_BYTES = 100
"""The longest path that is used directly as a Unix socket address, which is limited to 104 bytes on macOS."""


class StateDirectory:
    """The state directory of one supervisor. It is created on demand, and only its owner can access it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.logs = folder / "logs"
        self.output = folder / "up.log"
        """The file that receives the output of a supervisor that runs in the background."""
        self._socket = folder / "control"
        self._lock = -1

    def acquire(self) -> None:
        """Lock the directory for as long as this process runs. Call this again if the lock file or socket was deleted.

        Raises Refused if another supervisor holds the lock, and SettingsError if the directory cannot be used.
        """
        self._unlock()
        self.prepare()
        self._lock = os.open(self.folder / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            pid = os.pread(self._lock, 32, 0).decode(errors="replace").strip() or "?"
            self._unlock()
            raise Refused(
                f"A supervisor is already running here: process {pid}, in {self.folder}. Nothing was started. "
                "Inspect it with `relet up status`, or stop it with `relet up stop`."
            ) from None
        with suppress(OSError):  # On a full disk the PID cannot be written, but the lock still works.
            os.truncate(self._lock, 0)
            os.pwrite(self._lock, f"{os.getpid()}\n".encode(), 0)

    @property
    def lost(self) -> bool:
        """Whether the lock file or the control socket has been deleted.

        Clients then cannot reach this supervisor, and a second supervisor could start beside it.
        """
        is_intact = self._lock >= 0 and os.fstat(self._lock).st_nlink and self._socket.exists()
        return not is_intact and self.folder.parent.is_dir()

    def prepare(self) -> None:
        """Create the directory. Raises SettingsError if that fails."""
        try:
            self.logs.mkdir(mode=0o700, parents=True, exist_ok=True)
            self.folder.chmod(0o700)
            ignored = self.folder / ".gitignore"
            if not ignored.exists():
                ignored.write_text("*\n")
        except OSError as error:
            raise SettingsError(
                f"{self.folder} cannot be used: {error.strerror or error}.\nThe supervisor keeps its lock, its socket "
                "and its logs there. Nothing was started.\nChoose another folder: relet up --folder /var/lib/relet"
            ) from None

    def listen(self) -> socket.socket:
        """Create the control socket, which only this user can access. Raises SettingsError if that fails."""
        listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            self._socket.unlink(missing_ok=True)
            with _short_socket_path(self._socket) as path:
                previous_umask = os.umask(0o177)  # It would make the temporary folder of a short path unusable.
                try:
                    listening.bind(path)
                finally:
                    os.umask(previous_umask)
        except OSError as error:
            listening.close()
            raise SettingsError(
                f"{self._socket}, the control socket, cannot be created: {error.strerror or error}.\n"
                "Nothing was started.\nRemove the file at that path, or choose another folder: "
                "relet up --folder /var/lib/relet"
            ) from None
        listening.listen(16)
        listening.setblocking(False)
        return listening

    def connect(self) -> socket.socket | None:
        """Connect to the supervisor's control socket. Returns None if no supervisor is running."""
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            with _short_socket_path(self._socket) as path:
                connection.connect(path)
        except (FileNotFoundError, ConnectionRefusedError, NotADirectoryError):
            connection.close()
            return None
        return connection

    def answers(self) -> bool:
        """Return whether a supervisor accepts connections on the control socket."""
        connection = self.connect()
        if connection is not None:
            connection.close()
        return connection is not None

    def release(self) -> None:
        """Remove the control socket and release the lock."""
        if self._lock >= 0:
            with suppress(OSError):
                self._socket.unlink()
        self._unlock()

    def _unlock(self) -> None:
        held, self._lock = self._lock, -1
        if held >= 0:
            os.close(held)


@contextmanager
def _short_socket_path(path: Path) -> Generator[str]:
    """Yield an equivalent of `path` that is short enough for a Unix socket address."""
    if len(os.fsencode(path)) <= MAX_SOCKET_PATH_BYTES:
        yield str(path)
        return
    if sys.platform != "linux":
        # Only this user can enter the temporary folder. $TMPDIR itself may be too long.
        with TemporaryDirectory(prefix="relet-", dir="/tmp") as temporary:
            link = Path(temporary, "state")
            link.symlink_to(path.parent.absolute())
            yield str(link / path.name)
        return
    folder = os.open(path.parent, os.O_RDONLY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{folder}/{path.name}"
    finally:
        os.close(folder)
