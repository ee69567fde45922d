"""The log: one order of all transactions of a cluster. `etcd_log.py` implements it."""

from __future__ import annotations

import zlib
from typing import Any, NamedTuple, Protocol

import msgspec

from relet.errors import SchemaMismatch, Unstorable

FORMAT = 2
"""The newest that can be read here. An entry has format 1 unless it has `earlier` parts."""
MOST_BYTES = 8_000_000
"""Of an encoded entry. etcd accepts larger ones, and then cannot read its own write-ahead log again."""


class Replayed(msgspec.Struct, frozen=True, array_like=True):
    """A statement that every node runs itself, and how many rows it has to write."""

    sql: str
    values: tuple[Any, ...]
    rows: int


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """One transaction: its schema statements, and then its rows as a patchset (sqlite.org/sessionintro.html)."""

    node: int
    token: bytes
    """Random: no two entries are equal, so a writer whose answer was lost can recognise its own."""
    layout: int
    """The checksum of the schema after it."""
    statements: tuple[str, ...] = ()
    patchset: bytes = b""
    wakes: bool = False
    """It made jobs ready."""
    compare: bool = False
    """Every node is to hash its copy as it is at this entry."""
    earlier: tuple[bytes | Replayed, ...] = ()
    """What it wrote before `patchset`, in order: other patchsets, and statements."""

    def encode(self) -> bytes:
        """Raises Unstorable if it is too large for the log."""
        data = bytes([FORMAT if self.earlier else 1]) + zlib.compress(msgspec.msgpack.encode(self), 1)
        if len(data) > MOST_BYTES:
            raise Unstorable(
                f"This transaction has {len(data) / 1e6:.1f} MB after compression, and a cluster takes at most "
                f"{MOST_BYTES / 1e6:.0f} MB. Nothing was written. Write it in parts."
            )
        return data

    @staticmethod
    def decode(data: bytes) -> Entry:
        """Raises SchemaMismatch for a format of a later version."""
        if data[0] > FORMAT:
            raise SchemaMismatch("the log has an entry of a newer Relet: install that version here")
        return msgspec.msgpack.decode(zlib.decompress(data[1:]), type=Entry)


class LoggedEntry(NamedTuple):
    """An encoded entry at its place. Numbers have no gaps; revisions are etcd's, and other keys move them too."""

    number: int
    revision: int
    data: bytes


class WriterTicket(NamedTuple):
    """A writer's place in the line, in which nodes take turns."""

    name: str
    hold_us: int
    """How long it may keep other nodes waiting once it is first."""
    place: int = 0
    """The revision at which it joined; 0: it has not."""


class Queued(NamedTuple):
    """The writer stands in the line at `place`, and the last entry has the number `head`."""

    head: int
    place: int


class NoAnswer(Exception):
    """The log did not answer. The request may still take effect."""


class NotSent(NoAnswer):
    """The log could not be reached, so the request will never take effect."""


class Trimmed(Exception):
    """The entry that was asked for is no longer in the log."""


class Log(Protocol):
    """One writer's connection to the log. Every call is linearizable, and may raise NoAnswer."""

    def append(self, after: int, data: bytes, ticket: WriterTicket) -> LoggedEntry | Queued:
        """Append an entry and leave the line, if the head is `after` and no other node is ahead in the line. Otherwise join
        the line. A writer that has joined calls this only when its follower has said that it is its turn."""
        ...

    def head(self) -> int:
        """The number of the last entry."""
        ...

    def following(self, revision: int) -> LoggedEntry:
        """The first entry after this revision, which must exist. Raises Trimmed."""
        ...

    def join(self, ticket: WriterTicket) -> Queued:
        """Join the line."""
        ...

    def leave(self, ticket: WriterTicket) -> None:
        """Leave the line without appending."""
        ...

    def close(self) -> None:
        """Release the connection; the next call opens another."""
        ...
