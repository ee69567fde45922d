"""The interface and entries of the replicated log, which puts all transactions of a cluster into one order.

`etcd_log.py` implements the interface.
"""

from __future__ import annotations

import zlib
from typing import Any, NamedTuple, Protocol

import msgspec

from relet.errors import SchemaMismatch, StoreUnavailable, Unstorable

REPLAY_FORMAT = 2
"""The format version of log entries that include SQL for every node to execute (the field `Entry.earlier`)."""
SPLIT_FORMAT = 3
"""The format version of large log entries that are split. It also introduced `Entry.compare_counters`."""
FORMAT = SPLIT_FORMAT
"""The newest log entry format that this version can read. Each entry is written in the oldest format that fits it."""

PART_BYTES = 1_000_000
"""The size above which an entry is stored in parts, because etcd is designed for small values."""
MAX_ENTRY_BYTES = 8_000_000
"""The maximum size of a log entry that is not split.

etcd accepts larger values, but then cannot read its own write-ahead log.
"""
MAX_SPLIT_ENTRY_BYTES = 64_000_000
"""The maximum size of a log entry that is split into pieces. All other writes wait while the pieces are sent."""


class Replayed(msgspec.Struct, frozen=True, array_like=True):
    """A SQL statement that is replicated as text and executed by every node, with the number of rows that it must
    change.
    """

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
    """The changes that other nodes apply, in order, before the row changes in the field `patchset`.

    Each element is either a set of encoded row changes or a SQL statement that every node executes itself.
    """
    compare_counters: bool = False
    """True if the comparison of the nodes' databases includes SQLite's counters, such as `autoincrement` sequences."""

    def encode(self, common_format: int = FORMAT) -> bytes:
        """Serialize and compress the entry. Raises Unstorable if it is too large for the log.

        `common_format` is the newest format that all nodes can read, or 0 if that is not known yet.
        """
        body = zlib.compress(msgspec.msgpack.encode(self), 1)
        may_split = common_format >= SPLIT_FORMAT
        limit = MAX_SPLIT_ENTRY_BYTES if may_split else MAX_ENTRY_BYTES
        if len(body) >= limit:
            if not common_format:
                raise StoreUnavailable("This node of the cluster is starting. Nothing was written; repeat the call.")
            condition = "" if may_split else " until all three nodes have run this version of Relet"
            raise Unstorable(
                f"This transaction is {len(body) / 1e6:.1f} MB after compression, and a cluster accepts at most "
                f"{limit / 1e6:.0f} MB{condition}. Nothing was written. Split it into smaller transactions."
            )
        if may_split and len(body) >= PART_BYTES:
            return bytes([SPLIT_FORMAT]) + body
        return bytes([REPLAY_FORMAT if self.earlier else 1]) + body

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
    """A writer's entry in the queue of writers, from all nodes, that are waiting to append to the replicated log."""

    name: str
    hold_us: int
    """The longest time for which the writer may keep other nodes waiting once it is first in the queue."""
    join_revision: int = 0
    """The etcd revision at which the writer joined the queue, or 0 if it has not joined."""


class Queued(NamedTuple):
    """The reply to a writer that may not append to the replicated log yet, and has to wait behind other writers.

    `head` is the number of the last log entry. `join_revision` is the etcd revision at which the writer began to wait.
    """

    head: int
    join_revision: int


class NoAnswer(Exception):
    """No reply came from the log. The request may still take effect."""


class NotSent(NoAnswer):
    """The log could not be reached, so the request will never take effect."""


class Trimmed(Exception):
    """The requested entry has been trimmed from the log."""


class Log(Protocol):
    """One writer's connection to the replicated log. Every call is linearizable, and may raise NoAnswer."""

    def append(self, after: int, data: bytes, ticket: WriterTicket) -> LoggedEntry | Queued:
        """Try to append an entry to the log.

        Two conditions must hold: the last entry has the number `after`, and no other node is ahead in the queue of
        waiting writers. If so, the entry is appended and the writer leaves the queue. If not, the writer joins the
        queue.

        A queued writer must not try again until `NodeState.barrier` shows that no other node is ahead of it.
        """
        ...

    def head(self) -> int:
        """Return the number of the last entry."""
        ...

    def entry_after(self, revision: int) -> LoggedEntry:
        """Return the first log entry after this etcd revision.

        Such an entry must have been written. Raises Trimmed if it has since been removed.
        """
        ...

    def join(self, ticket: WriterTicket) -> Queued:
        """Join the queue of writers that are waiting to append to the log."""
        ...

    def leave(self, ticket: WriterTicket) -> None:
        """Leave the queue of waiting writers without appending to the log."""
        ...

    def release_memory(self) -> None:
        """Let the log free the memory of large entries. This can take seconds, so call it without holding a lock."""
        ...

    def close(self) -> None:
        """Close the connection. The next call opens a new one."""
        ...
