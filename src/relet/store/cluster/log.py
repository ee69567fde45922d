"""The interface and entries of the replicated log, which puts all transactions of a cluster into one order.

`etcd_log.py` implements the interface.
"""

from __future__ import annotations

import zlib
from typing import Any, NamedTuple, Protocol

import msgspec

from relet.errors import SchemaMismatch, Unstorable

WHOLE_FORMAT = 2
"""The first byte of an entry that is stored as one value. A stored entry may also begin with 1, and is read alike."""
SPLIT_FORMAT = 3
"""The first byte of an entry that is stored in parts."""
FORMAT = SPLIT_FORMAT
"""The newest log entry format that this version can read."""

PART_BYTES = 1_000_000
"""The size above which an entry is stored in parts, because etcd is designed for small values."""
MAX_ENTRY_BYTES = 64_000_000
"""The maximum size of an entry. All other writes wait while its parts are sent."""


class Replayed(msgspec.Struct, frozen=True, array_like=True):
    """A statement that every node executes itself, with the number of rows that it must change."""

    sql: str
    values: tuple[Any, ...]
    rows: int


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """One transaction in the replicated log.

    It consists of the transaction's schema statements, followed by its row changes in SQLite's binary "patchset" format
    (sqlite.org/sessionintro.html).
    """

    node: int
    token: bytes
    """Random bytes that make the entry unique, so that a writer whose reply was lost can recognise its own entry."""
    layout: int
    """The checksum of the schema after this transaction."""
    statements: tuple[str, ...] = ()
    patchset: bytes = b""
    wakes: bool = False
    """True if the transaction made jobs ready, so that idle workers should be woken."""
    compare: bool = False
    """True if every node must hash its copy of the database at this log entry, so that the copies can be compared."""
    earlier: tuple[bytes | Replayed, ...] = ()
    """The transaction's changes up to its last statement that is replicated as SQL. `patchset` has the later ones.

    Each item is either changed rows (`bytes`) or a SQL statement to execute (`Replayed`). Other nodes apply the items
    in order. The tuple is empty if the whole transaction is replicated as changed rows.
    """
    compare_counters: bool = False
    """True if the comparison of the nodes' databases includes SQLite's counters, such as `autoincrement` sequences."""

    def encode(self) -> bytes:
        """Serialize and compress the entry. Raises Unstorable if it is too large for the log."""
        body = zlib.compress(msgspec.msgpack.encode(self), 1)
        if len(body) >= MAX_ENTRY_BYTES:
            raise Unstorable(
                f"This transaction is {len(body) / 1e6:.1f} MB after compression, and a cluster accepts at most "
                f"{MAX_ENTRY_BYTES / 1e6:.0f} MB. Nothing was written. Split it into smaller transactions."
            )
        return bytes([SPLIT_FORMAT if len(body) >= PART_BYTES else WHOLE_FORMAT]) + body

    @staticmethod
    def decode(data: bytes) -> Entry:
        """Decode an entry. Raises SchemaMismatch if it has the format of a newer version of Relet."""
        if data[0] > FORMAT:
            raise SchemaMismatch(
                "the cluster's replication log has an entry from a newer Relet: install that version on this node"
            )
        return msgspec.msgpack.decode(zlib.decompress(data[1:]), type=Entry)


class LoggedEntry(NamedTuple):
    """An encoded log entry, with its entry number and the etcd revision at which it was written.

    Entry numbers are consecutive. Revisions have gaps, because writes to other etcd keys increase them too.
    """

    number: int
    revision: int
    data: bytes


class WriterTicket(NamedTuple):
    """A process's place in the cluster-wide queue of processes that are waiting to write to the replicated log."""

    name: str
    hold_us: int
    """How long this process may keep other nodes waiting, once it has the exclusive right to write to the cluster."""
    join_revision: int = 0
    """When this process began to wait for the cluster-wide write lock, as an etcd revision. 0 if it is not waiting."""


class Queued(NamedTuple):
    """The reply to a process that must wait for its turn to write to the cluster's replicated log.

    `head` is the number of the last log entry. `join_revision` is the process's ticket number in the queue, which is
    the etcd revision at which it joined.
    """

    head: int
    join_revision: int


class NoAnswer(Exception):
    """etcd, which stores the cluster's replicated log, did not reply. The request may still take effect."""


class NotSent(NoAnswer):
    """etcd, which stores the cluster's replicated log, could not be reached. The request will never take effect."""


class Trimmed(Exception):
    """The requested entry has been trimmed from the log."""


class Log(Protocol):
    """One writer's connection to the replicated log. Every call is linearizable, and may raise NoAnswer."""

    def append(self, after: int, data: bytes, ticket: WriterTicket) -> LoggedEntry | Queued:
        """Try to append an entry directly after the entry with the number `after`. A success gives up the ticket.

        If another node has appended first or is waiting to do so, nothing is appended. The writer then joins the queue,
        and the result is `Queued`. Try again only when this node is first in the queue (see `NodeState.barrier`).
        """
        ...

    def head(self) -> int:
        """Return the number of the last entry."""
        ...

    def entry_after(self, revision: int) -> LoggedEntry:
        """Return the first entry after this etcd revision, which must exist. Raises Trimmed if it has been deleted."""
        ...

    def join(self, ticket: WriterTicket) -> Queued:
        """Join the queue of writers that are waiting to append to the log."""
        ...

    def leave(self, ticket: WriterTicket) -> None:
        """Give up this process's place in the line for writing to the cluster, without writing anything."""
        ...

    def release_memory(self) -> None:
        """Make etcd free the memory of large log entries. This can take seconds, so call it without holding a lock."""
        ...

    def close(self) -> None:
        """Close the connection. The next call opens a new one."""
        ...
