"""The writing side of `ctx.stream`: turn many small pieces of text into few rows. See `relet.job.stream`."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from io import StringIO
from threading import RLock

from msgspec.structs import replace

from relet.formats.textsafe import storable
from relet.job.job import ClaimKey
from relet.job.stream import BEFORE_FIRST_ROW, NO_CHECKPOINT, Begin, Entry, Keep, Text, Withdraw
from relet.store.port.streams import OpenRow


class StreamRows:
    """Collects the entries of one run, including those of its steps, in the row that the worker has not yet sent."""

    def __init__(self, claim: ClaimKey, now: Callable[[], int], send: Callable[[OpenRow], None]) -> None:
        self.lock = RLock()
        """A row is numbered and queued under this lock. If it committed after a later one, readers would skip it."""
        self._claim = claim
        self._now = now
        self._send = send
        self._row: OpenRow | None = None

    def add(self, *entries: Entry) -> None:
        """Add entries to the open row, or to a new one. The caller must hold `lock`."""
        row = self._row
        if row is not None and row.is_open:
            row.entries += entries
            return
        n = (BEFORE_FIRST_ROW if row is None else row.n) + 1
        self._row = OpenRow(*self._claim, n, self._now(), list(entries), self.lock)
        self._send(self._row)


class StreamWriter:
    """Writes the text of one try of a job or a step. It stores nothing until there is text. Thread-safe."""

    def __init__(self, rows: StreamRows, first_part: Begin, max_bytes: int) -> None:
        self._rows = rows
        self._part = first_part
        self._max_bytes = self._room = max_bytes
        self._text = StringIO(newline="")
        self._is_closed = False

    @property
    def text(self) -> str:
        """What was written to the current part. Written once more, it gives the same part, with the same cut."""
        with self._rows.lock:
            return self._text.getvalue()

    @property
    def _has_begun(self) -> bool:
        return self._room < self._max_bytes

    def write(self, text: str) -> None:
        with self._rows.lock:
            if self._is_closed or self._room < 0 or not text:
                return
            text = storable(text[: self._room + 1])
            self._text.write(text)
            encoded = text.encode()
            is_cut = len(encoded) > self._room
            entry = Text(self._part.step, encoded[: self._room].decode(errors="ignore") if is_cut else text, is_cut)
            entries = (entry,) if self._has_begun else (self._part, entry)
            self._room -= len(encoded)
            self._rows.add(*entries)

    def keep(self) -> None:
        """Let the current part outlive this claim."""
        with self._rows.lock:
            if self._has_begun and not self._is_closed:
                self._rows.add(Keep(self._part.step))

    def withdraw(self) -> None:
        """Empty the current part."""
        with self._rows.lock:
            if self._has_begun and not self._is_closed:
                self._rows.add(Withdraw(self._part.step))
                self._start(self._part)

    def close(self, *, is_kept: bool) -> None:
        """Keep or withdraw the current part, and ignore later calls, such as those of a step that has timed out."""
        with self._rows.lock:
            if is_kept:
                self.keep()
            else:
                self.withdraw()
            self._is_closed = True

    def resume_from(self, checkpoint: str | None) -> None:
        """Start a part that replaces what earlier tries wrote after this checkpoint, which the task has just read."""
        with self._rows.lock:
            if self._part.checkpoint is None:
                self.keep()
                digest = _digest(checkpoint)
                self._start(replace(self._part, checkpoint=digest, resumed_from=digest))

    def continue_after(self, checkpoint: str | None) -> None:
        """Start the part that follows this checkpoint, which the task has just saved."""
        with self._rows.lock:
            if (digest := _digest(checkpoint)) != self._part.checkpoint:
                resumed_from = None if self._has_begun else self._part.resumed_from
                self._start(replace(self._part, checkpoint=digest, resumed_from=resumed_from))

    def _start(self, part: Begin) -> None:
        self._part, self._room, self._text = part, self._max_bytes, StringIO(newline="")


def _digest(checkpoint: str | None) -> str:
    return NO_CHECKPOINT if checkpoint is None else blake2b(checkpoint.encode(), digest_size=8).hexdigest()
