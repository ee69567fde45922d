"""Who lives, written down for whoever has to end them when the supervisor was killed."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from tempfile import mkstemp

from relet.runtime.clock import SECOND
from relet.supervise import orphans, strays
from relet.supervise.program import Program, ProgramKind

_SUFFIX = ".children"


class ProcessRecord:
    """A file of this supervisor alone, and a process that reads it when this one is gone."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._file = folder / f"none{_SUFFIX}"
        self._watcher: subprocess.Popen[bytes] | None = None
        self.trouble = ""
        """Why it does not say who lives now; it is to be written again."""

    def begin(self) -> None:
        """What supervisors before this one have left behind is ended, while others take its place."""
        for left in self._folder.glob(f"*{_SUFFIX}"):
            _watch(left, subprocess.DEVNULL)
        fd, name = mkstemp(_SUFFIX, dir=self._folder)
        os.close(fd)
        self._file = Path(name)
        self._watcher = _watch(self._file, subprocess.PIPE)

    def write(self, living: Iterable[tuple[int, int, Program]]) -> None:
        """These, by process id and number of the run, and no others. A disk that is full ends nobody: see `trouble`."""
        lines = [orphans.boot_id()]
        for pid, number, program in living:
            told = int(program.kind is ProgramKind.OTHER)  # others notice by themselves
            patience = program.orphan_timeout_us / SECOND
            mark = strays.mark_of(number) if program.treekill else ""
            lines.append(f"{pid}\t{strays.beginning(pid)}\t{patience}\t{told}\t{mark}")
        part = self._file.with_suffix(".part")
        try:
            part.write_text("\n".join(lines) + "\n")
            part.rename(self._file)
            self.trouble = ""
        except OSError as error:
            self.trouble = f"{self._file}: {error.strerror or error}"

    def guard(self) -> None:
        """Have somebody who reads it, also when that process was killed."""
        if self._watcher is not None and self._watcher.poll() is not None:
            self._watcher.communicate()  # closes what it was to read
            with suppress(OSError):  # no memory for one: the next look tries again
                self._watcher = _watch(self._file, subprocess.PIPE)

    def end(self) -> None:
        """Nobody is left."""
        with suppress(OSError):
            self._file.unlink()
        if self._watcher is not None:
            self._watcher.communicate()


def _watch(file: Path, lifeline: int) -> subprocess.Popen[bytes]:
    """Without the site packages it is small."""
    command = [sys.executable, "-S", "-m", orphans.__name__, str(file.absolute())]
    package = Path(orphans.__file__).parents[2]
    return subprocess.Popen(
        command, stdin=lifeline, start_new_session=True, env={**os.environ, "PYTHONPATH": str(package)}
    )
