"""A log file for each slot, turned over by size and by day. Old ones are compressed, and go when there are too many.

    web-1.log            what is written now
    web-1.log.17.gz      what was before it: the higher the number, the newer
    web-1.log.16.gz

Each line begins with the moment at which it came, so that the files of several slots can be read as one.
"""

from __future__ import annotations

import gzip
import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from relet.job.moment import from_at
from relet.runtime.clock import DAY, SECOND, Clock, SystemClock
from relet.runtime.log import LineWriter

MOST_BYTES = 10_000_000
KEEP = 30

Lines = list[tuple[int, bytes]]
"""Each with its wall time."""


class LogFile:
    """The log of one slot. A disk that is slow or full holds up nobody: lines are lost then, and counted."""

    def __init__(self, path: Path, most_bytes: int = MOST_BYTES, keep: int = KEEP, clock: Clock | None = None) -> None:
        self._path = path
        self._most_bytes = most_bytes
        self._keep = keep
        self._clock = clock or SystemClock()
        self._file: BinaryIO | None = None
        self._size = 0
        self._day = 0
        self._moved = False
        self.lost = 0
        """Lines that the disk did not take; the next one that it takes is preceded by their number."""
        self._writer = LineWriter[tuple[int, bytes]](self._write)

    def write(self, line: bytes) -> None:
        """Add a line, with or without its end. Never waits."""
        self._writer.add((self._clock.now(), line))

    def reopen(self) -> None:
        """Somebody has moved the file away: the next line makes a new one."""
        self._moved = True

    def close(self) -> None:
        """Write what waits, for a second at most."""
        self._writer.close()
        if self._file is not None:
            self._file.close()

    # ── in the thread that writes ─────────────────────────────────────────────────────────────────────────────────
    def _write(self, lines: Lines, dropped: int) -> None:
        self.lost += dropped
        try:
            self._append(lines)
        except OSError:  # a full disk, or a folder that is gone: the next lines may fare better
            self.lost += len(lines)
            self._release()

    def _append(self, lines: Lines) -> None:
        if self._moved:
            self._moved = False
            self._release()
        if self._file is not None:
            status = os.fstat(self._file.fileno())
            self._size = status.st_size  # `flush` may have emptied it
            if not status.st_nlink:  # somebody has deleted it, to make room
                self._release()
        if self.lost:
            lines = [(lines[0][0], b"%d log lines were lost here: the disk was too slow, or full" % self.lost), *lines]
        for at, line in lines:
            self._put(at, _stamped(at, line))
        if self._file is not None:
            self._file.flush()
        self.lost = 0

    def _put(self, at: int, line: bytes) -> None:
        file = self._file or self._open(at)
        if self._size and (self._size + len(line) > self._most_bytes or at // DAY > self._day):
            self._turn_over()
            file = self._open(at)
        file.write(line)
        self._size += len(line)

    def _open(self, at: int) -> BinaryIO:
        self._file = file = _private(self._path)
        status = os.fstat(file.fileno())
        self._size = status.st_size
        self._day = int(status.st_mtime * SECOND if self._size else at) // DAY
        return file

    def _turn_over(self) -> None:
        self._release()
        older = archives(self._path)
        self._path.rename(f"{self._path}.{max(older, default=0) + 1}")
        for number in sorted(older)[: max(0, len(older) + 1 - self._keep)]:
            older[number].unlink(missing_ok=True)
        for archive in archives(self._path).values():
            if archive.suffix != ".gz":  # also one whose compression was cut off by a crash
                _compress(archive)

    def _release(self) -> None:
        if self._file is not None:
            with suppress(OSError):
                self._file.close()
        self._file = None


class LogFolder:
    """The logs of all slots, made as they come."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._files: dict[str, LogFile] = {}

    def write(self, slot: str, line: bytes) -> None:
        """Add a line of a slot. Never waits."""
        if slot not in self._files:
            self._files[slot] = LogFile(self._folder / f"{slot}.log")
        self._files[slot].write(line)

    def reopen(self) -> None:
        """Somebody has moved the files away."""
        for file in self._files.values():
            file.reopen()

    def close(self) -> None:
        """Write what waits."""
        for file in self._files.values():
            file.close()


def archives(path: Path) -> dict[int, Path]:
    """The older files of a log by number. While one is being compressed, it is there in both forms: then the plain one."""
    found: dict[int, Path] = {}
    for file in sorted(path.parent.iterdir()):
        number = file.name.removeprefix(f"{path.name}.").removesuffix(".gz")
        if number.isdecimal():
            found.setdefault(int(number), file)
    return found


def flush(path: Path) -> None:
    """Empty a log. Whoever writes it goes on at its beginning."""
    for archive in archives(path).values():
        archive.unlink(missing_ok=True)
    os.truncate(path, 0)


def _private(path: Path) -> BinaryIO:
    """What programs print may hold anything: only their user reads it."""
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "ab")


def _stamped(at: int, line: bytes) -> bytes:
    return b"%s %s\n" % (from_at(at).strftime("%Y-%m-%dT%H:%M:%S.%fZ").encode(), line.rstrip(b"\r\n"))


def _compress(file: Path) -> None:
    part = file.with_name(f"{file.name}.part")
    part.unlink(missing_ok=True)
    with file.open("rb") as plain, _private(part) as raw, gzip.GzipFile("", "wb", 6, raw) as packed:
        shutil.copyfileobj(plain, packed)
    part.rename(f"{file}.gz")
    file.unlink()
