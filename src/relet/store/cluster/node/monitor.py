"""Check that this node can reach a majority and has a correct clock, and keep dead or stuck writers from blocking others.

Processes wait in a queue for their turn to write to the cluster. The monitor removes a process from that queue if it
has died or is stuck. The monitor itself never waits for the local database's lock, which a stuck process may hold.

The node refuses writes until another node has confirmed its clock. A single write with a wrong clock can run next
week's jobs and time out waiting flows, which cannot be undone.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from contextlib import closing, suppress
from datetime import UTC, datetime

import apsw

from relet.job.stored_texts import NODE_STARTING
from relet.runtime.clock import SECOND, Clock
from relet.store.cluster.etcd import Reply, Request, delete
from relet.store.cluster.etcd_log import FULL_BYTES, read_head
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.node.state import FrontNode, NodeContext, WriterQueue
from relet.store.cluster.node_status import node_problem
from relet.store.cluster.obstacles import Obstacle
from relet.store.cluster.peers import STATUS_TIMEOUT_US, fetch_statuses
from relet.store.sqlite.driver import ApswDriver

ELECTION_GRACE_US = 5 * SECOND
"""How long writes keep waiting after etcd has stopped replying. This is long enough for a leader election.

After that time, writes are refused at once.
"""
MAX_UNLOCKED_CHECKS = 4
"""After this many checks find the database unlocked, the process whose turn it is to write is presumed dead.

A live process locks the database as soon as its turn comes.
"""


# ── The majority and the writers ──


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
        member = status.header.member_id
        node.update_status(has_majority=True, head=head, is_leader=status.leader == member, relay_member=member)
        self._publish_relay(status.leader)
        node.set_obstacle(Obstacle.MAJORITY, "")
        node.set_etcd_obstacle()
        if not node.status.obstacle:
            node.state.set_node_healthy(node.clock.now())
        self._report_role_change()
        if holder is not None:
            self._remove_stale_tickets(holder)

    def _publish_relay(self, leader: str) -> None:
        """Tell this machine's processes which node has the leading etcd member, if that node has a relay."""
        node = self._node
        statuses = {**node.peer_statuses, node.number: node.status}
        relay = next((number for number, status in statuses.items() if leader and status.relay_member == leader), 0)
        node.state.set_relay(relay, node.clock.steady())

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
        self._publish_relay("")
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
        """Remove the front node from the queue if it has taken too long, is unreachable, or its writer has died."""
        is_wanted = self._is_turn_in_use if holder.node == self._node.number else self._is_node_reachable
        if not holder.held_us or (holder.held_us <= holder.allowed_us and is_wanted(holder)):
            return
        for ticket in holder.tickets:
            same_ticket: Request = {"key": ticket.key, "target": "CREATE", "create_revision": ticket.create_revision}
            self._etcd.transact(delete(ticket.key), when=[same_ticket])

    def _is_turn_in_use(self, holder: FrontNode) -> bool:
        """Guess whether the local process whose turn it is to write is still alive. See `MAX_UNLOCKED_CHECKS`."""
        join_revision = holder.tickets[0].create_revision
        with suppress(apsw.Error), closing(ApswDriver(f"{self._node.folder.replica.as_uri()}?mode=rw")) as driver:
            driver.execute("begin immediate; rollback")
            self._found_unlocked.append(join_revision)
        return self._found_unlocked.count(join_revision) < MAX_UNLOCKED_CHECKS

    def _is_node_reachable(self, holder: FrontNode) -> bool:
        other = holder.node
        # A frozen node never replies. All writers wait during this call, so it must end with that node's turn.
        timeout_us = min(holder.allowed_us - holder.held_us, STATUS_TIMEOUT_US)
        node_statuses = fetch_statuses(self._node.cluster.reread(), self._node.tls, [other], timeout_us)
        return other in node_statuses and node_statuses[other].has_majority


# ── The clock ──


MAX_CLOCK_ERROR_US = 10 * SECOND
COMPARE_US = 5 * SECOND


class ClockWatch:
    """Decides whether the local clock can be trusted."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._confirmed_offset: int | None = None
        """The difference between the wall clock and the monotonic clock when another node last confirmed the time.

        If the difference changes, the wall clock has jumped.
        """
        self.error = ""
        """How the clock differs from the other nodes, or empty if it is not known to be wrong."""

    @property
    def is_trusted(self) -> bool:
        """Whether another node has confirmed the clock, and the clock has not jumped since."""
        confirmed = self._confirmed_offset
        return confirmed is not None and abs(self.offset() - confirmed) <= MAX_CLOCK_ERROR_US

    def offset(self) -> int:
        return self._clock.now() - self._clock.steady()

    def compare(self, skews_us: Mapping[int, int], offset: int) -> None:
        """Decide whether this node's clock is correct, by comparing it with the clocks of the other nodes.

        The clock becomes trusted as soon as one other node agrees with it. Once trusted, it is rejected only if both
        other nodes agree on a different time. A single node that boots with a wrong clock therefore cannot make this
        node stop.

        - `skews_us`: how far the clock of each responding node is ahead of this one.
        - `offset`: this node's wall clock minus its monotonic clock, read before the nodes were asked.
        """
        skews = list(skews_us.values())
        is_outvoted = len(skews) == 2 and abs(skews[0] - skews[1]) <= MAX_CLOCK_ERROR_US
        if any(abs(skew) <= MAX_CLOCK_ERROR_US for skew in skews):
            self._confirmed_offset = offset
            self.error = ""
        elif is_outvoted or (skews and not self.is_trusted):
            self._confirmed_offset = None
            side = "behind" if skews[0] > 0 else "ahead of"
            others = "the other two" if is_outvoted else f"node {next(iter(skews_us))}"
            self.error = f"has a clock that is more than {MAX_CLOCK_ERROR_US // SECOND} s {side} {others}"


class ClockCheck:
    """Checks regularly that this node's clock agrees with the clocks of the other nodes.

    Until another node has confirmed the time, the check runs on every call of `step()`. After that, it runs once every
    `COMPARE_US` microseconds.
    """

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._watch = ClockWatch(node.clock)
        self._compared_at = node.clock.steady()

    def step(self) -> None:
        node = self._node
        if self._watch.is_trusted and node.clock.steady() - self._compared_at < COMPARE_US:
            return
        # If the clock has jumped, stop writes now instead of waiting for the other nodes to reply.
        self._publish()
        offset = self._watch.offset()
        requested_at = node.clock.now()
        node.peer_statuses = statuses = fetch_statuses(node.cluster.reread(), node.tls, node.others)
        self._watch.compare({other: status.skew_us for other, status in statuses.items()}, offset)
        self._compared_at = node.clock.steady()
        self._publish()
        # Only this check contacts every node regularly, so it also records when the whole cluster was last healthy.
        if len(statuses) == len(node.others) and not any(map(node_problem, (node.status, *statuses.values()))):
            node.state.set_cluster_healthy(requested_at)

    def _publish(self) -> None:
        watch = self._watch
        self._node.set_obstacles(
            {Obstacle.CLOCK: watch.error, Obstacle.STARTING: "" if watch.is_trusted else NODE_STARTING}
        )
