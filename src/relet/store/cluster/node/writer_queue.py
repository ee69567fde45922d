"""A node's local copy of the queue in which the cluster's nodes wait to write.

The queue exists only for fairness between the nodes. Writes are correct without it.
"""

from __future__ import annotations

from collections.abc import Iterable
from threading import Lock
from typing import NamedTuple

from relet.runtime.clock import Clock
from relet.store.cluster.etcd import KeyEvent, KeyValue
from relet.store.cluster.etcd_log import node_of


class FrontNode(NamedTuple):
    """The node whose turn it is to write to the cluster, at a time when another node is waiting behind it."""

    node: int
    held_us: int
    allowed_us: int
    tickets: list[KeyValue]


class WriterQueue:
    """A local mirror of the queue of waiting writers, each of which has a key (a "ticket") in etcd.

    Safe to use from any thread.
    """

    def __init__(self, node: int, clock: Clock) -> None:
        self._node = node
        self._clock = clock
        self._lock = Lock()
        self._tickets: dict[bytes, KeyValue] = {}
        self._revision = 0
        self._front = (0, 0)
        """The writer at the front of the queue: the etcd revision at which it joined, and when it reached the front."""

    def reset(self, tickets: Iterable[KeyValue], revision: int) -> None:
        """Replace the local copy of the writer queue with `tickets`, the etcd keys of all writers waiting at
        `revision`.
        """
        with self._lock:
            self._tickets = {ticket.key: ticket for ticket in tickets}
            self._revision = revision

    def apply_event(self, event: KeyEvent) -> None:
        """Apply an etcd event in which a writer joined or left the queue."""
        with self._lock:
            if event.kv.mod_revision <= self._revision:
                return
            if event.type == "DELETE":
                self._tickets.pop(event.kv.key, None)
            else:
                self._tickets[event.kv.key] = event.kv

    def barrier(self, seen: int) -> int:
        """Return the etcd revision that tells waiting writers on this machine whether their turn has come.

        A writer may proceed if it joined the queue at a lower revision, because no other node is ahead of it then.
        `seen` is the last revision whose changes this node has applied.
        """
        with self._lock:
            other_nodes = [
                ticket.create_revision for key, ticket in self._tickets.items() if node_of(key) != self._node
            ]
        return min([seen + 1, *other_nodes])

    def holder(self) -> FrontNode | None:
        """Return the node at the front of the queue, or None if no other node is waiting.

        Call this regularly, because a node's time at the front is measured from the first call that sees it there.
        """
        with self._lock:
            tickets = sorted(self._tickets.values(), key=lambda ticket: ticket.create_revision)
        if not tickets:
            return None
        now = self._clock.steady()
        node = node_of(tickets[0].key)
        if self._front[0] != tickets[0].create_revision:
            self._front = tickets[0].create_revision, now
        own = [ticket for ticket in tickets if node_of(ticket.key) == node]
        if len(own) == len(tickets):
            return None
        return FrontNode(node, now - self._front[1], max(int(ticket.value) for ticket in own), own)
