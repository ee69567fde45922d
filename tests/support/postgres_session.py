"""One PostgreSQL server for a whole test session, shared by all its processes.

The process that runs pytest creates a `Session` and ends it. The session starts a keeper process, at first only a shell
that waits on a named pipe. The first process that needs the server writes to the pipe, and the keeper then starts the
server and keeps reading. When no process holds the pipe open any more, because the session has ended or was killed, the
keeper stops the server and deletes its files.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from uuid import uuid4

from tests.support.postgres import PLACE, START_SECONDS, UNSYNCED, Databases, PostgresServer, PostgresUnavailable

OUTSIDE_URL = "RELET_TEST_POSTGRES_URL"
MEMORY, ROOM, SCRATCH_ROOM = "/dev/shm", 6 * 2**30, 4 * 2**30

# Even if the keeper fails, the shell reads until the session ends and then deletes the files.
_KEEPER = """
read -r request && { "$0" -m tests.support.postgres_session "$1" || echo "unavailable its keeper failed" >"$1/answer"; }
cat >/dev/null
rm -rf "$1"
"""


class Session:
    """The test session of this process and its children; a child process finds it through the environment."""

    def __init__(self) -> None:
        self._place = Path(tempfile.mkdtemp(prefix="relet-tests-", dir=in_memory(ROOM)))
        self._place.chmod(0o711)  # A server that runs as the user `nobody` must be able to enter the folder.
        (self._place / "prefix").write_text(f"relet_test_{uuid4().hex[:8]}")
        os.environ[PLACE] = str(self._place)
        self._start_keeper()

    @property
    def scratch(self) -> str | None:
        """A folder in memory for the files of tests, if there is enough space.

        No test needs them to survive a power cut.
        """
        return str(self._place / "t") if in_memory(ROOM + SCRATCH_ROOM) else None

    def end(self) -> None:
        """End the server, drop what was made on an outside one, delete the files."""
        del os.environ[PLACE]
        if outside := os.environ.get(OUTSIDE_URL):
            Databases(outside, (self._place / "prefix").read_text()).drop_all()
        os.close(self._pipe)
        self._keeper.wait()

    def _start_keeper(self) -> None:
        pipe = self._place / "pipe"
        os.mkfifo(pipe)
        # Open the pipe for both directions first, because opening one end blocks until the other is open.
        both = os.open(pipe, os.O_RDWR)
        reading = os.open(pipe, os.O_RDONLY)
        self._pipe = os.open(pipe, os.O_WRONLY)
        os.close(both)
        self._keeper = subprocess.Popen(
            ["sh", "-c", _KEEPER, sys.executable, str(self._place)],
            stdin=reading,
            cwd=Path(__file__).parents[2],
            start_new_session=True,
        )
        os.close(reading)


def in_memory(room: int) -> str | None:
    """Return a file system in memory with `room` bytes free.

    Creating and dropping a database there takes half the processor time.
    """
    try:
        found = os.statvfs(MEMORY)
    except OSError:
        return None
    return MEMORY if found.f_bavail * found.f_frsize >= room and not found.f_flag & os.ST_NOEXEC else None


def session_databases() -> Databases:
    """The server of this session, started if it is not yet. Raises PostgresUnavailable."""
    place = Path(os.environ[PLACE])
    prefix = (place / "prefix").read_text()
    if outside := os.environ.get(OUTSIDE_URL):
        return Databases(outside, prefix)
    (place / "pipe").write_text("start\n")
    answer, deadline = place / "answer", time.monotonic() + START_SECONDS
    while not answer.exists():
        if time.monotonic() > deadline:
            raise PostgresUnavailable(f"nothing started within {START_SECONDS} s")
        time.sleep(0.005)
    verdict, _, text = answer.read_text().partition(" ")
    if verdict != "url":
        raise PostgresUnavailable(text)
    # Copying files is fastest on a server that does not sync them to disk.
    return Databases(text, prefix, "file_copy")


def keep(place: Path) -> None:
    """Start the server, report the outcome to the session, and stop the server when the session has ended."""
    try:
        with PostgresServer.launch(place / "postgres", settings=UNSYNCED) as server:
            _answer(place, f"url {server.admin_url}")
            sys.stdin.read()
    except PostgresUnavailable as reason:
        _answer(place, f"unavailable {reason}")


def _answer(place: Path, text: str) -> None:
    (place / "answer.part").write_text(text)
    (place / "answer.part").rename(place / "answer")


if __name__ == "__main__":
    keep(Path(sys.argv[1]))
