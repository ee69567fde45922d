"""The cluster's replicated log and the nodes' progress reports, both stored in etcd.

The whole log is a single etcd key. Appending an entry overwrites that key, and earlier entries are read from etcd's
history of the key. Writers that want to append wait in a queue. Each waiting writer has an etcd key of its own, called
its ticket.

A large entry is appended in two steps, so that it still appears atomically:

1. The entry is split, and each part is written to a temporary key.
2. One etcd transaction appends the list of those keys to the log, and deletes the keys.

Readers find the deleted parts in etcd's history, one revision before the entry. Trimming the log frees them too.

Each node writes its report regularly. Some decisions need the reports of all three nodes, such as how far to trim the
log.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from hashlib import blake2b

import msgspec

from relet.runtime.clock import SECOND
from relet.store.cluster.config import NODES
from relet.store.cluster.etcd import (
    Etcd,
    KeyValue,
    Reply,
    Request,
    delete,
    get_metadata,
    has_version,
    prefix_range,
    put,
)
from relet.store.cluster.log import PART_BYTES, SPLIT_FORMAT, LoggedEntry, NoAnswer, Queued, WriterTicket

LOG_KEY = b"log"
QUEUE_PREFIX = b"line/"
"""The prefix of the etcd keys that form the waiting list for the cluster's write lock: `line/NODE/NAME`.

The prefix sorts just before `log`, the key of the replicated log. A node can therefore watch both with one key range,
and receives their changes in the order in which they happened.
"""
PART_PREFIX = b"part/"
PAGE_REVISIONS = 8
"""The number of etcd revisions that a lagging node reads per request. Each holds at most one log entry."""
MEAN_BYTES = 24_000
"""The target for the average size of requests to etcd, which limits etcd's memory use.

etcd keeps its last 5,500 requests in memory, however large they are. Relet therefore follows a large request with empty
ones, one for every `MEAN_BYTES`. They push the large request out of memory sooner.
"""


# ── The log ──


def load_entry(etcd: Etcd, pair: KeyValue) -> LoggedEntry:
    """Decode a log entry, and fetch its parts if it was split. Raises Trimmed if etcd has discarded them."""
    data = pair.value
    if data[0] == SPLIT_FORMAT:
        reads: list[Request] = [{"key": key, "revision": pair.mod_revision - 1} for key in data[1:].split()]
        data = b"".join(etcd.read_history(read)[0].value for read in reads)
    return LoggedEntry(pair.version, pair.mod_revision, data)


def read_backlog(etcd: Etcd, after: int, last: int) -> Iterator[KeyValue]:
    """Yield the log entries that were written after the etcd revision `after`, up to the revision `last`.

    They are read in small pages to save memory. An etcd watch would send up to 1,000 revisions in one message, however
    large they are. Raises Trimmed if some of the entries have been deleted.
    """
    for first in range(after + 1, last + 1, PAGE_REVISIONS):
        page = range(first, min(first + PAGE_REVISIONS, last + 1))
        reads: list[Request] = [{"key": LOG_KEY, "revision": number, "min_mod_revision": number} for number in page]
        yield from etcd.read_history(*reads)


def node_of(key: bytes) -> int:
    """Return the node number in the key of a report or a ticket, which has the form `PREFIX/NODE...`."""
    return int(key.split(b"/")[1])


def read_head(etcd: Etcd) -> int:
    """Return the number of the last log entry. Requires a quorum."""
    pairs = etcd.call("kv/range", {"key": LOG_KEY, "keys_only": True}).kvs
    return pairs[0].version if pairs else 0


class EtcdLog:
    """The etcd implementation of `relet.store.cluster.log.Log`."""

    def __init__(self, etcd: Etcd, node: int) -> None:
        self._etcd = etcd
        self._own_prefix = own = QUEUE_PREFIX + b"%d/" % node
        self._no_other_node_queued = (
            has_version(QUEUE_PREFIX, 0, own),
            has_version(own + b"\xff", 0, QUEUE_PREFIX + b"\xff"),
        )
        self._stored_parts: set[bytes] = set()
        """The etcd keys of the pieces of a large log entry that are already stored, so that a retry skips them."""
        self._padding_requests = 0

    def append(self, after: int, data: bytes, ticket: WriterTicket) -> LoggedEntry | Queued:
        leave = delete(self._ticket_key(ticket))
        if data[0] == SPLIT_FORMAT:
            reply = self._append_in_parts(after, data, ticket, leave)
        else:
            reply = self._put_if_next(after, ticket, LOG_KEY, data, leave)
        return LoggedEntry(after + 1, reply.header.revision, data) if reply.succeeded else self._queued(reply, ticket)

    def _append_in_parts(self, after: int, data: bytes, ticket: WriterTicket, leave: Request) -> Reply:
        prefix = PART_PREFIX + f"{after}/{blake2b(data, digest_size=16).hexdigest()}/".encode()
        starts = {prefix + b"%d" % start: start for start in range(0, len(data), PART_BYTES)}
        self._stored_parts.intersection_update(starts)
        for key, start in starts.items():
            if key not in self._stored_parts:
                reply = self._put_if_next(after, ticket, key, data[start : start + PART_BYTES])
                if not reply.succeeded:
                    return reply
                self._stored_parts.add(key)
        # All parts of the large entry are uploaded. Append the list of their keys to the log, and delete the parts.
        # This also deletes other writers' parts, but those writers must start over anyway once the log has changed.
        delete_parts: Request = {"request_delete_range": prefix_range(PART_PREFIX)}
        return self._put_if_next(after, ticket, LOG_KEY, data[:1] + b" ".join(starts), leave, delete_parts)

    def _put_if_next(self, after: int, ticket: WriterTicket, key: bytes, value: bytes, *more: Request) -> Reply:
        """Write an etcd key, but only if it is this node's turn to append to the cluster's replicated log.

        It is this node's turn if the log still ends at entry number `after`, and no other node is waiting ahead of it.
        Otherwise, the key is not written and this node joins the queue of waiting nodes.
        """
        queued: Request = {"key": self._ticket_key(ticket), "target": "CREATE", "create_revision": ticket.join_revision}
        when = (has_version(LOG_KEY, after), *((queued,) if ticket.join_revision else self._no_other_node_queued))
        reply = self._etcd.transact(put(key, value), *more, when=when, otherwise=self._join_requests(ticket))
        self._padding_requests += len(value) // MEAN_BYTES
        return reply

    def head(self) -> int:
        return read_head(self._etcd)

    def entry_after(self, revision: int) -> LoggedEntry:
        with closing(self._etcd.watch({"key": LOG_KEY}, revision, 10 * SECOND)) as changes:
            pair = next(changes)[0].kv
        return load_entry(self._etcd, pair)

    def join(self, ticket: WriterTicket) -> Queued:
        return self._queued(self._etcd.transact(*self._join_requests(ticket)), ticket)

    def leave(self, ticket: WriterTicket) -> None:
        self._etcd.transact(delete(self._ticket_key(ticket)))

    def release_memory(self) -> None:
        requests, self._padding_requests = self._padding_requests, 0
        with suppress(NoAnswer):
            for _ in range(requests):
                self._etcd.transact(delete(b"nothing"))

    def close(self) -> None:
        self._etcd.close()

    def _ticket_key(self, ticket: WriterTicket) -> bytes:
        return self._own_prefix + ticket.name.encode()

    def _join_requests(self, ticket: WriterTicket) -> tuple[Request, ...]:
        return (
            put(self._ticket_key(ticket), b"%d" % ticket.hold_us),
            get_metadata(self._ticket_key(ticket)),
            get_metadata(LOG_KEY),
        )

    def _queued(self, reply: Reply, ticket: WriterTicket) -> Queued:
        pairs = {pair.key: pair for pair in reply.pairs()}
        return Queued(
            pairs[LOG_KEY].version if LOG_KEY in pairs else 0, pairs[self._ticket_key(ticket)].create_revision
        )


# ── Progress reports ──


KEEP_BYTES = 256 * 2**20
"""How many bytes of the replicated log are kept so that a node that is down can catch up later.

A node that falls further behind must download the whole database.
"""
FULL_BYTES = 2**30
"""The size of the log at which writes are refused, if it cannot be trimmed. This is well below etcd's own quota."""

_REPORT_PREFIX = b"node/"


class NodeReport(msgspec.Struct, frozen=True):
    """The replication progress that a node publishes in etcd. A node without a usable replica has no report."""

    number: int
    revision: int
    """How far the node has saved the replicated log to disk, as an etcd revision.

    The field `number` gives the same position as a log entry number.
    """
    schema: int = 0
    """The newest schema version that the node's version of Relet knows."""
    compared: int = 0
    digest: str = ""
    """A checksum of the node's database, taken at entry number `compared` of the cluster's replicated log."""
    format: int = 1
    """The newest log entry format that the node can read. Nodes of 0.9.0 write none that is newer."""


def report_key(node: int) -> bytes:
    return _REPORT_PREFIX + b"%d" % node


def read_reports(etcd: Etcd) -> dict[int, NodeReport]:
    """Return the replication progress that each node has published in etcd, by node number. Requires a quorum."""
    pairs = etcd.call("kv/range", prefix_range(_REPORT_PREFIX)).kvs
    return {node_of(pair.key): msgspec.json.decode(pair.value, type=NodeReport) for pair in pairs}


def trim_point(reports: Mapping[int, NodeReport], log_bytes: int) -> int:
    """Return the etcd revision up to which old entries of the replicated log may be deleted.

    Normally all three nodes must have the entries on disk. Once the log is larger than `KEEP_BYTES`, two are enough.
    """
    revisions = sorted(reports[node].revision if node in reports else 0 for node in NODES)
    return revisions[1 if log_bytes > KEEP_BYTES else 0]


def is_outvoted(node: int, reports: Mapping[int, NodeReport]) -> bool:
    """Return whether the last comparison showed that the other two nodes have the same data and this node does not."""
    if len(reports) < len(NODES) or len({report.compared for report in reports.values()}) > 1:
        return False
    one, other = (report.digest for number, report in reports.items() if number != node)
    return one == other != reports[node].digest
