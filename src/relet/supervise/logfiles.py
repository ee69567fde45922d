"""Write, rotate and read the log files of supervised programs. Each instance of a program has its own log.

A file is rotated by size and by day. Older files are compressed, and the oldest are deleted.

    web-1.log          the current file
    web-1.log.17.gz    an older file; a higher number is newer
    web-1.log.16.gz

Each line starts with a timestamp, so that the logs of several instances can be merged.
"""

from __future__ import annotations

import gzip
import os
import shutil
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from heapq import merge
from pathlib import Path
from typing import BinaryIO, NamedTuple

from relet.formats.moment import from_at
from relet.logs.output import LineWriter
from relet.runtime.clock import DAY, SECOND, Clock, SystemClock

MAX_FILE_BYTES = 10_000_000
MAX_ARCHIVES = 30

Lines = list[tuple[int, bytes]]
"""Output lines, each with the wall-clock time at which it arrived."""
SUFFIX = ".log"


class LogFile:
    """The log file of one instance. If the disk is slow or full, it drops and counts lines instead of blocking."""

    def __init__(
        self, path: Path, max_bytes: int = MAX_FILE_BYTES, keep: int = MAX_ARCHIVES, clock: Clock | None = None
    ) -> None:
        self._path = path
        self._max_bytes = max_bytes
        self._keep = keep
        self._clock = clock or SystemClock()
        self._file: BinaryIO | None = None
        self._size = 0
        self._day = 0
        self._moved = False
        self.lost = 0
        """The number of lines that could not be written. The next successful write first logs this number."""
        self._writer = LineWriter[tuple[int, bytes]](self._write)

    def write(self, line: bytes) -> None:
        """Queue a line for writing, with or without its newline. Never blocks."""
        self._writer.add((self._clock.now(), line))

    def reopen(self) -> None:
        """Reopen the file before the next line, for use after another program has moved it away."""
        self._moved = True

    def close(self) -> None:
        """Write the queued lines, waiting at most a second, and close the file."""
        self._writer.close()
        if self._file is not None:
            self._file.close()

    # ── methods that run in the writer thread ─────────────────────────────────────────────────────────────────────────
    def _write(self, lines: Lines, dropped: int) -> None:
        self.lost += dropped
        try:
            self._append(lines)
        except OSError:  # The disk is full or the folder is missing. The file is opened again for the next lines.
            self.lost += len(lines)
            self._close_file()

    def _append(self, lines: Lines) -> None:
        if self._moved:
            self._moved = False
            self._close_file()
        if self._file is not None:
            status = os.fstat(self._file.fileno())
            self._size = status.st_size  # Read the size again, because `flush` may have truncated the file.
            if not status.st_nlink:  # The file has been deleted, for example to free disk space.
                self._close_file()
        if self.lost:
            lines = [(lines[0][0], b"%d log lines were lost here: the disk was too slow, or full" % self.lost), *lines]
        for at, line in lines:
            self._write_line(at, _with_timestamp(at, line))
        if self._file is not None:
            self._file.flush()
        self.lost = 0

    def _write_line(self, at: int, line: bytes) -> None:
        file = self._file or self._open(at)
        if self._size and (self._size + len(line) > self._max_bytes or at // DAY > self._day):
            self._rotate()
            file = self._open(at)
        file.write(line)
        self._size += len(line)

    def _open(self, at: int) -> BinaryIO:
        self._file = file = _open_private(self._path)
        status = os.fstat(file.fileno())
        self._size = status.st_size
        self._day = int(status.st_mtime * SECOND if self._size else at) // DAY
        return file

    def _rotate(self) -> None:
        self._close_file()
        older = archives(self._path)
        self._path.rename(f"{self._path}.{max(older, default=0) + 1}")
        for number in sorted(older)[: max(0, len(older) + 1 - self._keep)]:
            older[number].unlink(missing_ok=True)
        for archive in archives(self._path).values():
            if archive.suffix != ".gz":  # This also compresses a file whose compression was interrupted by a crash.
                _compress(archive)

    def _close_file(self) -> None:
        if self._file is not None:
            with suppress(OSError):
                self._file.close()
        self._file = None


class LogFolder:
    """The log files of all program instances. Each file is created when its instance writes its first line."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._files: dict[str, LogFile] = {}

    def write(self, slot: str, line: bytes) -> None:
        """Queue a line for the log file of the program instance `slot`. Never blocks."""
        if slot not in self._files:
            self._files[slot] = LogFile(self._folder / f"{slot}{SUFFIX}")
        self._files[slot].write(line)

    def reopen(self) -> None:
        """Reopen all files before their next line, for use after another program has moved them away."""
        for file in self._files.values():
            file.reopen()

    def close(self) -> None:
        """Write the queued lines and close all files."""
        for file in self._files.values():
            file.close()


def archives(path: Path) -> dict[int, Path]:
    """Return a log's rotated files by their number.

    While a file is being compressed it exists in both forms, and the uncompressed one is returned.
    """
    by_number: dict[int, Path] = {}
    for file in sorted(path.parent.iterdir()):
        number = file.name.removeprefix(f"{path.name}.").removesuffix(".gz")
        if number.isdecimal():
            by_number.setdefault(int(number), file)
    return by_number


def flush(path: Path) -> None:
    """Truncate a log and delete its rotated files. A running writer continues at the start of the file."""
    for archive in archives(path).values():
        archive.unlink(missing_ok=True)
    os.truncate(path, 0)


def _open_private(path: Path) -> BinaryIO:
    """Open a file for appending that only its owner can read, because a program's output may contain secrets."""
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "ab")


def _with_timestamp(at: int, line: bytes) -> bytes:
    return b"%s %s\n" % (from_at(at).strftime("%Y-%m-%dT%H:%M:%S.%fZ").encode(), line.rstrip(b"\r\n"))


def _compress(file: Path) -> None:
    part = file.with_name(f"{file.name}.part")
    part.unlink(missing_ok=True)
    with file.open("rb") as plain, _open_private(part) as raw, gzip.GzipFile("", "wb", 6, raw) as packed:
        shutil.copyfileobj(plain, packed)
    part.rename(f"{file}.gz")
    file.unlink()


class SlotLine(NamedTuple):
    """One line from the log file of a program instance."""

    at: str
    """The timestamp in ISO 8601 format, in UTC and with microseconds, so that it sorts as text."""
    slot: str
    text: str


TextFilter = Callable[[str], bool]


class Logs:
    """Reads the log files in a folder, merged by time. `chosen` selects the program instances by name."""

    def __init__(self, folder: Path, chosen: TextFilter = bool) -> None:
        self._folder = folder
        self._chosen = chosen
        self._tails: dict[Path, _Tail] = {}
        self._discover_files()

    @property
    def slots(self) -> list[str]:
        return [tail.slot for tail in self._tails.values()]

    def last(self, count: int, wanted: TextFilter = bool) -> list[SlotLine]:
        """Return the last `count` matching lines across all selected logs. Call this at most once, before `more`."""
        lines = merge(*(tail.last(count, wanted) for tail in self._tails.values()))
        return list(deque(lines, maxlen=count))

    def more(self, wanted: TextFilter = bool) -> list[SlotLine]:
        """Return the matching lines that were written since the previous call, including those in new log files."""
        self._discover_files()
        return [line for line in merge(*(tail.more() for tail in self._tails.values())) if wanted(line.text)]

    def close(self) -> None:
        for tail in self._tails.values():
            tail.close()

    def _discover_files(self) -> None:
        for path in sorted(self._folder.glob(f"*{SUFFIX}")):
            if path not in self._tails and self._chosen(path.name.removesuffix(SUFFIX)):
                self._tails[path] = _Tail(path)


class _Tail:
    """Reads the log of one program instance across rotations of its file."""

    def __init__(self, path: Path) -> None:
        self.slot = path.name.removesuffix(SUFFIX)
        self._path = path
        self._file, self._older = _open_with_archives(path)

    def last(self, count: int, wanted: TextFilter) -> list[SlotLine]:
        lines = deque((line for line in self.more() if wanted(line.text)), maxlen=count)
        for archive in self._older:
            if len(lines) == count:
                break
            with suppress(FileNotFoundError):  # The oldest file may have been deleted meanwhile.
                before = (line for line in self._read(archive) if wanted(line.text))
                lines.extendleft(reversed(deque(before, maxlen=count - len(lines))))
        return list(lines)

    def more(self) -> Iterator[SlotLine]:
        """Yield the lines written since the previous call. Some are missed only if the file was rotated twice since."""
        if self._file.tell() > os.fstat(self._file.fileno()).st_size:
            self._file.seek(0)  # The file has been truncated.
        yield from self._lines(self._file)
        if self._was_rotated():
            # Read the rotated file once more, because lines may have been added just before the rotation.
            yield from self._lines(self._file)
            self.close()
            self._file = self._path.open("rb")
            yield from self._lines(self._file)

    def close(self) -> None:
        self._file.close()

    def _was_rotated(self) -> bool:
        try:
            return self._path.stat().st_ino != os.fstat(self._file.fileno()).st_ino
        except FileNotFoundError:  # The file is being rotated right now.
            return False

    def _read(self, archive: Path) -> Iterator[SlotLine]:
        with gzip.open(archive) if archive.suffix == ".gz" else archive.open("rb") as file:
            yield from self._lines(file)

    def _lines(self, file: BinaryIO | gzip.GzipFile) -> Iterator[SlotLine]:
        """Yield the complete lines. A partial last line is left for the next read."""
        while (raw := file.readline()).endswith(b"\n"):
            at, _, text = raw.decode("utf-8", "replace").rstrip("\n").partition(" ")
            yield SlotLine(at, self.slot, text)
        if raw:
            file.seek(-len(raw), os.SEEK_CUR)


def _open_with_archives(path: Path) -> tuple[BinaryIO, list[Path]]:
    """Open the current log file, and return it with its rotated files, newest first.

    Retries if a rotation happens meanwhile, so that the file and the list are consistent.
    """
    while True:
        before = archives(path)
        file = path.open("rb")
        if archives(path).keys() == before.keys():
            return file, [before[number] for number in sorted(before, reverse=True)]
        file.close()
