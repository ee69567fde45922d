"""Check that this node can reach a majority of the cluster, and keep dead or stuck writers from blocking others.

Processes wait in a queue for their turn to write to the cluster. The monitor removes a process from that queue if it
has died or is stuck. The monitor itself never waits for the local database's lock, which a stuck process may hold.
"""

from __future__ import annotations

from collections import deque
from contextlib import closing, suppress
from datetime import UTC, datetime

import apsw

from relet.runtime.clock import SECOND
from relet.store.cluster.etcd import Reply, Request, delete
from relet.store.cluster.etcd_log import read_head
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.node.state import NodeContext
from relet.store.cluster.node.writer_queue import FrontNode, WriterQueue
from relet.store.cluster.obstacles import Obstacle
from relet.store.cluster.peers import fetch_statuses
from relet.store.cluster.reports import FULL_BYTES
from relet.store.sqlite.driver import ApswDriver

ELECTION_GRACE_US = 5 * SECOND
"""How long writes keep waiting after etcd has stopped replying. This is long enough for a leader election.

After that time, writes are refused at once.
"""
MAX_UNLOCKED_CHECKS = 4
"""After this many checks find the database unlocked, the process whose turn it is to write is presumed dead.

Processes take turns to write to the cluster, and a live one locks the database as soon as its turn comes. A dead one is
removed from the queue, so that the next process gets its turn.
"""


class Monitor:
    """Checks about twice a second that this node can reach a majority of the cluster's nodes.

    It also keeps a stuck process from blocking the writes of the others. Each call of `step` is one check.
    """

    def __init__(self, node: NodeContext, writer_queue: WriterQueue) -> None:
        self._node = node
        self._writer_queue = writer_queue
        self._etcd = node.etcd()
        self._no_reply_since: tuple[int, datetime] | None = None
        """When etcd stopped replying, as (monotonic time, wall-clock time), or None while it replies."""
        self._role = ""
        self._found_unlocked = deque[int](maxlen=MAX_UNLOCKED_CHECKS)

    def step(self) -> None:
        node = self._node
        requested_at = self._node.clock.steady()
        holder = self._writer_queue.holder()
        try:
            # Read etcd's status before the replicated log, because etcd refuses reads once it has detected corruption.
            status = self._etcd.call("maintenance/status")
            self._report_etcd_errors(status)
            head = read_head(self._etcd)
        except NoAnswer:
            self._on_no_reply(requested_at)
            return
        self._no_reply_since = None
        node.update_status(has_majority=True, head=head, is_leader=status.leader == status.header.member_id)
        node.set_obstacle(Obstacle.MAJORITY, "")
        node.set_etcd_obstacle()
        if not node.status.obstacle:
            node.state.set_node_healthy(node.clock.now())
        self._report_role_change()
        if holder is not None:
            self._remove_stale_tickets(holder)

    def _report_etcd_errors(self, status: Reply) -> None:
        has_space_alarm = any("NOSPACE" in error for error in status.errors)
        # Ignore etcd's "no leader" error, which is normal during an election. A lasting one is reported as lost quorum.
        errors = sorted(error.strip() for error in status.errors if "NOSPACE" not in error and "no leader" not in error)
        full = ""
        if has_space_alarm:
            full = "has a full log: etcd has raised its space alarm (NOSPACE)"
        elif status.bytes_in_use > FULL_BYTES:
            full = "has a full log, because two replicas lag behind"
        failed = f"has an etcd that reports an error: {', '.join(errors)}" if errors else ""
        self._node.update_status(
            log_bytes=status.bytes_in_use,
            etcd_file_bytes=status.file_bytes,
            has_space_alarm=has_space_alarm,
            has_etcd_error=bool(errors),
        )
        self._node.set_obstacles({Obstacle.LOG_FULL: full, Obstacle.ETCD_ERROR: failed})

    def _on_no_reply(self, requested_at: int) -> None:
        node = self._node
        since, wall = self._no_reply_since = self._no_reply_since or (
            requested_at,
            datetime.fromtimestamp(node.clock.now() // SECOND, UTC),
        )
        if since == requested_at:  # A single late reply does not count as an outage.
            return
        node.update_status(has_majority=False, is_leader=False)
        if node.clock.steady() - since > ELECTION_GRACE_US:
            self._role = ""
            node.set_obstacle(Obstacle.MAJORITY, f"sees no majority since {wall:%Y-%m-%d %H:%M:%S} UTC")

    def _report_role_change(self) -> None:
        status = self._node.status
        role = "" if status.obstacle or not status.applied else "leader" if status.is_leader else "follower"
        if role and role != self._role:
            self._node.emit("node.ready", role=role, entry=status.applied)
        self._role = role

    def _remove_stale_tickets(self, holder: FrontNode) -> None:
        """Keep a stuck node from blocking the writes of the whole cluster.

        Only one node writes at a time, while the others wait in a queue. `holder` is the node at the front. It is
        removed from the queue if it has taken too long, if it is unreachable, or if its writing process has died.
        """
        is_wanted = self._is_turn_in_use if holder.node == self._node.number else self._is_node_reachable
        if not holder.held_us or (holder.held_us <= holder.allowed_us and is_wanted(holder)):
            return
        for ticket in holder.tickets:
            same_ticket: Request = {"key": ticket.key, "target": "CREATE", "create_revision": ticket.create_revision}
            self._etcd.transact(delete(ticket.key), when=[same_ticket])

    def _is_turn_in_use(self, holder: FrontNode) -> bool:
        """Guess whether the local process whose turn it is to write is still alive.

        The processes of a cluster take turns to write. A live process locks the database as soon as its turn begins. If
        several calls find the database unlocked, the process is presumed dead.
        """
        join_revision = holder.tickets[0].create_revision
        with suppress(apsw.Error), closing(ApswDriver(f"{self._node.folder.replica.as_uri()}?mode=rw")) as driver:
            driver.execute("begin immediate; rollback")
            self._found_unlocked.append(join_revision)
        return self._found_unlocked.count(join_revision) < MAX_UNLOCKED_CHECKS

    def _is_node_reachable(self, holder: FrontNode) -> bool:
        other = holder.node
        node_statuses = fetch_statuses(self._node.cluster.reread(), self._node.tls, [other])
        return other in node_statuses and node_statuses[other].has_majority
