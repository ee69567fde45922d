"""Watches over the majority and the line. It never touches the copy, so that no stuck writer can hold it up."""

from __future__ import annotations

from datetime import UTC, datetime

from relet.clock import SECOND
from relet.store.cluster.etcd import Request, delete
from relet.store.cluster.etcd_log import head_of
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.node.line import Holder, Line
from relet.store.cluster.node.situation import Obstacle, Situation
from relet.store.cluster.peers import statuses
from relet.store.cluster.reports import FULL_BYTES

ELECTION_US = 5 * SECOND
"""Writes wait for so long when the log stops answering, which covers an election. After that they are refused at once."""


class Monitor:
    """Looks about twice a second."""

    def __init__(self, node: Situation, line: Line) -> None:
        self._node = node
        self._line = line
        self._etcd = node.etcd()
        self._lost: tuple[int, datetime] | None = None
        """When the log stopped answering, by the steady and by the wall clock."""
        self._role = ""

    def step(self) -> None:
        node, asked_at, holder = self._node, self._node.clock.steady(), self._line.holder()
        try:
            head, status = head_of(self._etcd), self._etcd.call("maintenance/status")
        except NoAnswer:
            self._unanswered(asked_at)
            return
        self._lost, size = None, status.bytes_in_use
        node.note(has_majority=True, head=head, is_leader=status.leader == status.header.member_id, log_bytes=size)
        node.obstruct(Obstacle.MAJORITY, "")
        node.obstruct(Obstacle.MEMBERSHIP, "")
        node.obstruct(Obstacle.LOG_FULL, "has a full log, because two copies lag behind" if size > FULL_BYTES else "")
        self._tell_role()
        if holder is not None:
            self._end_turn(holder)

    def _unanswered(self, asked_at: int) -> None:
        node = self._node
        since, wall = self._lost = self._lost or (asked_at, datetime.fromtimestamp(node.clock.now() // SECOND, UTC))
        if since == asked_at:  # one late answer is no outage
            return
        node.note(has_majority=False, is_leader=False)
        if node.clock.steady() - since > ELECTION_US:
            self._role = ""
            node.obstruct(Obstacle.MAJORITY, f"sees no majority since {wall:%Y-%m-%d %H:%M:%S} UTC")

    def _tell_role(self) -> None:
        status = self._node.status
        role = "" if status.obstacle or not status.applied else "leader" if status.is_leader else "follower"
        if role and role != self._role:
            self._node.emit("node.ready", role=role, entry=status.applied)
        self._role = role

    def _end_turn(self, holder: Holder) -> None:
        """Remove the tickets of a node whose time is up, or that has dropped out."""
        if not holder.held_us or (holder.held_us <= holder.allowed_us and self._is_present(holder.node)):
            return
        for ticket in holder.tickets:
            same: Request = {"key": ticket.key, "target": "CREATE", "create_revision": ticket.create_revision}
            self._etcd.transact(delete(ticket.key), when=[same])

    def _is_present(self, other: int) -> bool:
        if other == self._node.number:
            return True
        found = statuses(self._node.cluster.reread(), self._node.tls, [other])
        return other in found and found[other].has_majority
