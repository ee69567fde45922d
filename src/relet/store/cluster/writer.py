"""Append transactions to the cluster's replicated log.

This includes waiting while other nodes write, and finding out whether an append succeeded when its reply was lost.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Protocol, TypeVar

from relet.errors import OutcomeUnknown, StoreError, StoreFull, StoreUnavailable
from relet.runtime.clock import MS, SECOND, SystemClock, pause, secret
from relet.store.cluster.folder import STARTING, HealthyTimes, NodeState
from relet.store.cluster.log import Log, LoggedEntry, NoAnswer, NotSent, Queued, Trimmed, WriterTicket
from relet.store.cluster.replica import Position
from relet.store.connections.open_transactions import WRITE_LOCK_TIMEOUT_US

T = TypeVar("T")

NODE_RESTART_WAIT_US = 2 * SECOND
"""The time for which a write waits for the local node process if that is not running."""
NODE_START_WAIT_US = 10 * SECOND
"""How long a write waits for a starting node to check its clock against another node's."""


class LocalNode(Protocol):
    """The interface through which a process that writes to the cluster reads the state of this machine's node."""

    number: int

    def state(self) -> NodeState | None:
        """Return the node's state, or None if the node is not running."""
        ...

    def healthy_times(self) -> HealthyTimes:
        """Return when the node and the whole cluster were last healthy."""
        ...


class Writer:
    """Appends one connection's transactions to the replicated log.

    Each wait lasts at most `WRITE_LOCK_TIMEOUT_US`, and fails as soon as the node reports that it refuses writes.
    """

    def __init__(self, log: Log, node: LocalNode) -> None:
        self.log = log
        self.node = node
        self._clock = SystemClock()
        self._ticket = WriterTicket(secret(9), 0)

    def state(self) -> NodeState:
        """Return the node's state if it accepts writes. Otherwise raise StoreUnavailable or StoreFull."""
        for _ in self._polls(NODE_START_WAIT_US):
            state = self._state_of_running_node()
            if not state.obstacle:
                return state
            if state.obstacle != STARTING:
                raise self.refusal(state.obstacle, StoreFull if state.is_full else StoreUnavailable)
        raise self.refusal(STARTING)

    def _state_of_running_node(self) -> NodeState:
        for _ in self._polls(NODE_RESTART_WAIT_US):
            if (state := self.node.state()) is not None:
                return state
        raise StoreUnavailable(
            f"Node {self.node.number} is not running here. Nothing was written. Start it with: relet up"
        )

    def refusal(self, obstacle: str, kind: type[StoreError] = StoreUnavailable) -> StoreError:
        return kind(f"Node {self.node.number} {obstacle}. Nothing was written. See: relet cluster health")

    def head(self) -> int:
        return self._retry_until_reply(self.log.head)

    def append(self, after: Position, data: bytes, hold_us: int) -> LoggedEntry | Queued:
        """Try once to append an entry to the replicated log.

        If this raises NoAnswer, the outcome is unknown, and the caller must find it out with `resolve`.
        """
        self._ticket = self._ticket._replace(hold_us=hold_us)
        answer = self.log.append(after.number, data, self._ticket)
        self._ticket = self._ticket._replace(join_revision=answer.join_revision if isinstance(answer, Queued) else 0)
        return answer

    def resolve(self, after: Position, data: bytes, failure: NoAnswer) -> LoggedEntry | Queued:
        """Find out whether an entry was appended to the replicated log, after the reply to that request was lost.

        The lost request could still arrive later. The entry is therefore sent again until the log has a next entry,
        whether this one or another writer's. From then on, the lost request can no longer succeed.

        Raises OutcomeUnknown if the outcome cannot be determined, or StoreUnavailable if no request was ever sent.
        """
        failures = [failure]

        def offer() -> LoggedEntry | Queued:
            while isinstance(answer := self.append(after, data, self._ticket.hold_us), Queued):
                if answer.head > after.number:
                    next_entry = self.log.entry_after(after.revision)
                    # The entry that was read is not the next one. etcd 3.4 can skip changes after it compacts its
                    # history.
                    if next_entry.number != after.number + 1:
                        raise Trimmed
                    return next_entry if next_entry.data == data else answer
                self.wait(lambda state: state.barrier > self._ticket.join_revision)
            return answer

        try:
            return self._retry_until_reply(offer, failures.append)
        except (StoreError, Trimmed) as error:
            if all(isinstance(attempt, NotSent) for attempt in failures):
                raise (error if isinstance(error, StoreError) else self.refusal("is behind the log")) from None
            raise OutcomeUnknown(
                f"Node {self.node.number} lost contact with the cluster during a write, which may or may not have "
                "happened. See: relet cluster health"
            ) from error

    def join(self, hold_us: int) -> Queued:
        """Join the queue of waiting writers.

        Return the etcd revision at which this writer joined, and the last log entry's number.
        """
        queued = self._retry_until_reply(lambda: self.log.join(self._ticket._replace(hold_us=hold_us)))
        self._ticket = self._ticket._replace(join_revision=queued.join_revision)
        return queued

    def leave(self) -> None:
        """Stop waiting for the right to write to the cluster, if this writer is queued for it.

        If the request fails, the nodes remove the writer from the queue later.
        """
        if self._ticket.join_revision:
            left, self._ticket = self._ticket, WriterTicket(secret(9), 0)
            with suppress(NoAnswer):
                self.log.leave(left)

    def wait(self, is_ready: Callable[[NodeState], bool], timeout_us: int = WRITE_LOCK_TIMEOUT_US) -> None:
        """Poll the node's state until `is_ready` returns true. Raises StoreUnavailable after `timeout_us`."""
        if not any(is_ready(self.state()) for _ in self._polls(timeout_us)):
            raise self.refusal(
                f"has waited {timeout_us // SECOND} s for other writers to finish, or for its replica to catch up"
            )

    def _retry_until_reply(self, call: Callable[[], T], on_failure: Callable[[NoAnswer], None] = lambda _: None) -> T:
        for _ in self._polls(WRITE_LOCK_TIMEOUT_US, 50 * MS):
            self.state()
            try:
                return call()
            except NoAnswer as failure:
                on_failure(failure)
        raise self.refusal("gets no response from its etcd process")

    def _polls(self, timeout_us: int, max_pause_us: int = 10 * MS) -> Iterator[None]:
        """Yield immediately, and then after pauses that grow with the time waited, until `timeout_us` has passed."""
        began = self._clock.steady()
        yield
        while (waited_us := self._clock.steady() - began) < timeout_us:
            pause(min(500 + waited_us / 16, max_pause_us))
            yield
