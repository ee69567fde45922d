"""Compare the node's clock with those of the other nodes, and refuse writes until one of them has confirmed it.

A single write with a wrong clock can run next week's jobs and time out waiting flows, which cannot be undone.
"""

from __future__ import annotations

from collections.abc import Mapping

from relet.job.stored_texts import NODE_STARTING
from relet.runtime.clock import SECOND, Clock
from relet.store.cluster.node.state import NodeContext
from relet.store.cluster.node_status import node_problem
from relet.store.cluster.obstacles import Obstacle
from relet.store.cluster.peers import fetch_statuses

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
        statuses = fetch_statuses(node.cluster.reread(), node.tls, node.others)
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
