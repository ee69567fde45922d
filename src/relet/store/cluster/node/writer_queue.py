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
    """The cluster node that is allowed to write now, while other nodes wait for it to finish."""

    node: int
    held_us: int
    allowed_us: int
    tickets: list[KeyValue]


class WriterQueue:
    """This node's copy of the list of processes that are waiting to write to the cluster. Thread-safe.

    The real list is in etcd. Each waiting process has one key there, called its ticket.
    """

    def __init__(self, node: int, clock: Clock) -> None:
        self._node = node
        self._clock = clock
        self._lock = Lock()
        self._tickets: dict[bytes, KeyValue] = {}
        self._revision = 0
        self._front = (0, 0)
        """Identifies the first process in the write queue, in order to measure how long it keeps the others waiting.

        The pair is (the process's ticket number, the time at which this node first saw it at the front).
        """

    def reset(self, tickets: Iterable[KeyValue], revision: int) -> None:
        """Reload the list of processes that are waiting to write to the cluster.

        `tickets` has one etcd key for each process. `revision` is the etcd revision at which the keys were read.
        """
        with self._lock:
            self._tickets = {ticket.key: ticket for ticket in tickets}
            self._revision = revision

    def apply_event(self, event: KeyEvent) -> None:
        """Update the local list of processes that wait to write to the cluster, after etcd reports a change to it."""
        with self._lock:
            if event.kv.mod_revision <= self._revision:
                return
            if event.type == "DELETE":
                self._tickets.pop(event.kv.key, None)
            else:
                self._tickets[event.kv.key] = event.kv

    def barrier(self, seen: int) -> int:
        """Return a ticket number such that this node's processes with lower numbers may write now.

        Each process that wants to write to the cluster takes a numbered ticket (an etcd revision). It must wait for the
        lower numbers of other nodes. For example, if this node holds 5, 6 and 8, and another node holds 7, the result
        is 7: tickets 5 and 6 may write, and 8 must wait.

        `seen` is the last etcd revision that this node has received. The result is at most `seen + 1`, because another
        node may hold a later ticket that is not known here yet.
        """
        with self._lock:
            other_nodes = [
                ticket.create_revision for key, ticket in self._tickets.items() if node_of(key) != self._node
            ]
        return min([seen + 1, *other_nodes])

    def holder(self) -> FrontNode | None:
        """Return the node whose turn it is to write to the cluster, if it is keeping another node waiting. Else None.

        The result includes how long the turn has lasted, counted from the first call that saw it. Call this method
        regularly, so that the time is accurate.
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
