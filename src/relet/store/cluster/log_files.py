"""The files `node.log`, `etcd.log` and `worker.log` in a node's folder, which `relet cluster logs` shows."""

from __future__ import annotations

import fcntl
import os
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from threading import Lock
from typing import Annotated, Literal

import msgspec

from relet.formats.moment import from_at
from relet.runtime.clock import SystemClock
from relet.store.cluster.folder import NodeFolder

Source = Literal["node", "etcd", "worker"]
NODE_SOURCES: tuple[Source, ...] = ("node", "etcd")
MAX_FILE_BYTES = 5_000_000
"""The size at which a file is renamed to `NAME.log.1`, which replaces the previous file of that name."""


class LogLine(msgspec.Struct, frozen=True):
    """One message, with the time on the clock of its node."""

    at: datetime
    node: int
    source: Source
    message: str


class LogQuery(msgspec.Struct, frozen=True):
    """A request for the last `lines` lines of each of these files."""

    lines: Annotated[int, msgspec.Meta(ge=0)]
    sources: tuple[Source, ...] = NODE_SOURCES
    workers: bool = False
    """Whether to add the workers' file. It is requested here, and not in `sources`."""

    @classmethod
    def of(cls, lines: int, source: Source | None) -> LogQuery:
        """Build the request for one source, or for all sources if `source` is None."""
        return cls(lines, tuple(one for one in NODE_SOURCES if source in (one, None)), source in ("worker", None))


class LogFile:
    """Appends lines to one of a node's log files. Safe to use from any thread or process."""

    def __init__(self, folder: NodeFolder, source: Source, max_bytes: int = MAX_FILE_BYTES) -> None:
        self._previous, self._current = _paths(folder, source)
        self._max_bytes = max_bytes
        self._clock = SystemClock()
        self._lock = Lock()

    def write(self, message: str) -> None:
        """Append a message with the current time. On a full disk it is dropped, so that the node keeps running."""
        with self._lock, suppress(OSError):
            at = from_at(self._clock.now()).isoformat(timespec="microseconds")
            text = "".join(f"{at} {line}\n" for line in message.splitlines() if line)
            # A single write keeps the lines of several processes from being mixed.
            with self._current.open("ab", buffering=0) as file:
                file.write(text.encode(errors="replace"))
                if file.tell() > self._max_bytes:
                    self._rotate(file.fileno())

    def flush(self) -> None:
        """Do nothing, because `write` keeps no buffer."""

    def _rotate(self, descriptor: int) -> None:
        """Rename the full file, unless another process has done so. Raises OSError if one is doing so now."""
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if os.path.samestat(os.fstat(descriptor), self._current.stat()):
            self._current.replace(self._previous)


def read_logs(folder: NodeFolder, query: LogQuery) -> list[LogLine]:
    """Return the last lines of a node's log files. A missing file counts as empty."""
    found: list[LogLine] = []
    sources: tuple[Source, ...] = (*query.sources, "worker") if query.workers else query.sources
    for source in sources:
        for line in deque(_lines_of(_paths(folder, source)), min(query.lines, MAX_FILE_BYTES)):
            stamp, _, message = line.rstrip().partition(" ")
            # Skip a line without a valid timestamp, such as one that was cut off.
            with suppress(ValueError):
                if (at := datetime.fromisoformat(stamp)).tzinfo:
                    found.append(LogLine(at, folder.number, source, readable(message) if source == "etcd" else message))
    return found


def readable(line: str) -> str:
    """Turn one of etcd's JSON lines into its level, message and fields. Return any other line unchanged."""
    try:
        fields = msgspec.json.decode(line, type=dict[str, object])
    except msgspec.DecodeError:
        return line
    head = f"{fields.pop('level', 'info')}: {fields.pop('msg', '')}"
    details = (f"{name}={value}" for name, value in fields.items() if name not in ("ts", "caller", "stacktrace"))
    return " ".join([head, *details])


def _paths(folder: NodeFolder, source: Source) -> tuple[Path, Path]:
    return folder.path / f"{source}.log.1", folder.path / f"{source}.log"


def _lines_of(paths: Iterable[Path]) -> Iterator[str]:
    for path in paths:
        with suppress(FileNotFoundError), path.open(encoding="utf-8", errors="replace") as file:
            yield from file
