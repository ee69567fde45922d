"""Record the supervisor's running processes in a file, so that they can be stopped if the supervisor is killed."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from tempfile import mkstemp

from relet.runtime.clock import SECOND
from relet.runtime.platform.host import boot_id
from relet.supervise import orphans, strays
from relet.supervise.program import Program, ProgramKind

_SUFFIX = ".children"


class ProcessRecord:
    """Lists the processes in a file, and runs the watcher (`orphans.py`) that stops them if the supervisor dies."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._file = folder / f"none{_SUFFIX}"
        self._watcher: subprocess.Popen[bytes] | None = None
        self.error = ""
        """The reason why the last write failed, or empty. If it is set, the file must be written again."""

    def begin(self) -> None:
        """Create the file and start the watcher.

        If an earlier supervisor left such a file, its processes are stopped in the background. New processes can start
        in the meantime.
        """
        for stale_record in self._folder.glob(f"*{_SUFFIX}"):
            _start_watcher(stale_record, subprocess.DEVNULL)
        for stale_file in self._folder.glob(f"*{orphans.WORKERS_SUFFIX}"):
            stale_file.unlink(missing_ok=True)
        fd, name = mkstemp(_SUFFIX, dir=self._folder)
        os.close(fd)
        self._file = Path(name)
        self._watcher = _start_watcher(self._file, subprocess.PIPE)

    def write(self, living: Iterable[tuple[int, int, Program]]) -> None:
        """Rewrite the file that lists the running child processes.

        Each entry of `living` is (PID, the supervisor's own number for the process, program). If the write fails, for
        example on a full disk, nothing is raised and `error` is set.
        """
        lines = [boot_id()]
        for pid, number, program in living:
            # If the supervisor dies, Relet's own processes notice that, but other programs must be sent SIGTERM.
            needs_sigterm = int(program.kind is ProgramKind.OTHER)
            timeout_s = program.orphan_timeout_us / SECOND
            mark = strays.mark_of(number) if program.treekill else ""
            lines.append(f"{pid}\t{strays.start_time_of(pid)}\t{timeout_s}\t{needs_sigterm}\t{mark}")
        part = self._file.with_suffix(".part")
        try:
            part.write_text("\n".join(lines) + "\n")
            part.rename(self._file)
            self.error = ""
        except OSError as error:
            self.error = f"{self._file}: {error.strerror or error}"

    def workers_file(self, number: int) -> Path:
        """Return the file in which the workers inside the supervised process `number` announce themselves."""
        return self._file.with_suffix(f".{number}{orphans.WORKERS_SUFFIX}").absolute()

    def ensure_watcher(self) -> None:
        """Restart the watcher if it has died."""
        if self._watcher is not None and self._watcher.poll() is not None:
            self._watcher.communicate()  # Close the pipe to the process that has exited.
            # If the watcher cannot be started, for example for lack of memory, the next call tries again.
            with suppress(OSError):
                self._watcher = _start_watcher(self._file, subprocess.PIPE)

    def end(self) -> None:
        """Delete the file once all processes have exited, and wait for the watcher to exit."""
        with suppress(OSError):
            self._file.unlink()
        if self._watcher is not None:
            self._watcher.communicate()


def _start_watcher(file: Path, stdin: int) -> subprocess.Popen[bytes]:
    """Start the watcher, without site packages to keep its memory small. It acts once its standard input ends."""
    command = [sys.executable, "-S", "-m", orphans.__name__, str(file.absolute())]
    package = Path(orphans.__file__).parents[2]
    return subprocess.Popen(
        command, stdin=stdin, start_new_session=True, env={**os.environ, "PYTHONPATH": str(package)}
    )
