"""Append transactions to the cluster's replicated log, wait for other writers, and recover from lost replies."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Protocol, TypeVar

from relet.errors import OutcomeUnknown, StoreError, StoreFull, StoreUnavailable
from relet.job.stored_texts import NODE_STARTING
from relet.runtime.clock import MS, SECOND, SystemClock, pause, secret
from relet.store.cluster.folder import HealthyTimes, NodeState
from relet.store.cluster.log import Log, LoggedEntry, NoAnswer, NotSent, Queued, Trimmed, WriterTicket
from relet.store.cluster.replica import Position
from relet.store.db.call_timer import WRITE_LOCK_TIMEOUT_US, current_timer

T = TypeVar("T")

NODE_RESTART_WAIT_US = 2 * SECOND
"""How long a write waits for this machine's node process to start, if it is not running."""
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

    def note_contention(self, now: int) -> None:
        """Set `NodeState.contended_at`."""
        ...


class Writer:
    """Appends one connection's transactions to the cluster's replicated log.

    A method that has to wait gives up after `WRITE_LOCK_TIMEOUT_US` at most, or as soon as the node refuses writes.
    """

    def __init__(self, log: Log, node: LocalNode) -> None:
        self.log = log
        self.node = node
        self._clock = SystemClock()
        self._ticket = WriterTicket(secret(9), 0)
        self.queued_head = 0
        """The number of the log's last entry when this writer last took or renewed its ticket."""

    @property
    def is_queued(self) -> bool:
        """Whether this writer has a ticket in the writer queue."""
        return bool(self._ticket.join_revision)

    def state(self) -> NodeState:
        """Return the node's state if it accepts writes. Otherwise raise StoreUnavailable or StoreFull."""
        for _ in self._polls(NODE_START_WAIT_US):
            state = self._state_of_running_node()
            if not state.obstacle:
                return state
            if state.obstacle != NODE_STARTING:
                raise self.refusal(
                    f"Node {self.node.number} {state.obstacle}. It cannot accept writes now.",
                    StoreFull if state.is_full else StoreUnavailable,
                )
        raise self.refusal(f"Node {self.node.number} is still starting, and {NODE_STARTING}.")

    def _state_of_running_node(self) -> NodeState:
        for _ in self._polls(NODE_RESTART_WAIT_US):
            if (state := self.node.state()) is not None:
                return state
        raise StoreUnavailable(
            f"Node {self.node.number} is not running here. Nothing was written. Start it with: relet up"
        )

    def refusal(self, summary: str, kind: type[StoreError] = StoreUnavailable) -> StoreError:
        return kind(f"{summary} Nothing was written. See: relet cluster health")

    def head(self) -> int:
        return self._retry_until_reply(self.log.head)

    def append(self, after: Position, data: bytes, hold_us: int) -> LoggedEntry | Queued:
        """Try once to append an entry. After NoAnswer, the caller must find out the outcome with `resolve`."""
        self._ticket = self._ticket._replace(hold_us=hold_us)
        answer = self.log.append(after.number, data, self._ticket)
        self._ticket = self._ticket._replace(join_revision=answer.join_revision if isinstance(answer, Queued) else 0)
        if isinstance(answer, Queued):
            self.queued_head = answer.head
        return answer

    def resolve(self, after: Position, data: bytes, failure: NoAnswer) -> LoggedEntry | Queued:
        """Find out whether a write reached the cluster's replicated log, after etcd's reply was lost.

        Reading the log is not enough, because the write could still be on its way. But the write can only become the
        entry directly after `after`. This method therefore resends it until that entry exists, and then checks whether
        the entry is this write or another node's.

        Raises OutcomeUnknown if it cannot find out. If no request ever reached etcd, it raises StoreUnavailable
        instead.
        """
        failures = [failure]

        def offer() -> LoggedEntry | Queued:
            while isinstance(answer := self.append(after, data, self._ticket.hold_us), Queued):
                if answer.head > after.number:
                    next_entry = self.log.entry_after(after.revision)
                    # Make sure that no log entry was skipped, which etcd 3.4 can do after it deletes old entries.
                    if next_entry.number != after.number + 1:
                        raise Trimmed
                    return next_entry if next_entry.data == data else answer
                self.wait(lambda state: state.barrier > self._ticket.join_revision)
            return answer

        try:
            return self._retry_until_reply(offer, failures.append)
        except (StoreError, Trimmed) as error:
            if all(isinstance(attempt, NotSent) for attempt in failures):
                raise (
                    error
                    if isinstance(error, StoreError)
                    else self.refusal(f"Node {self.node.number} is behind the log.")
                ) from None
            raise OutcomeUnknown(
                f"Node {self.node.number} lost contact with the cluster during a write, which may or may not have "
                "happened. See: relet cluster health"
            ) from error

    def join(self, hold_us: int) -> Queued:
        """Take a ticket in the writer queue, and return its number together with that of the last log entry."""
        queued = self._retry_until_reply(lambda: self.log.join(self._ticket._replace(hold_us=hold_us)))
        self._ticket = self._ticket._replace(join_revision=queued.join_revision)
        self.queued_head = queued.head
        return queued

    def leave(self) -> None:
        """Give up this writer's ticket, if it has one. If etcd does not answer, the nodes remove the ticket later."""
        if self._ticket.join_revision:
            left, self._ticket = self._ticket, WriterTicket(secret(9), 0)
            with suppress(NoAnswer):
                self.log.leave(left)

    def wait(self, is_ready: Callable[[NodeState], bool], timeout_us: int = WRITE_LOCK_TIMEOUT_US) -> None:
        """Poll the node's state until `is_ready` returns true. Raises StoreUnavailable after `timeout_us`."""
        if not any(is_ready(self.state()) for _ in self._polls(timeout_us)):
            raise self.refusal(
                f"Node {self.node.number} has waited too long for other writers to finish, or for its "
                "replica to catch up."
            )

    def _retry_until_reply(self, call: Callable[[], T], on_failure: Callable[[NoAnswer], None] = lambda _: None) -> T:
        for _ in self._polls(WRITE_LOCK_TIMEOUT_US, 50 * MS):
            self.state()
            try:
                return call()
            except NoAnswer as failure:
                on_failure(failure)
        raise self.refusal(f"Node {self.node.number} gets no response from its etcd process.")

    def _polls(self, timeout_us: int, max_pause_us: int = 10 * MS) -> Iterator[None]:
        """Yield immediately, and then after pauses that grow with the time waited, until `timeout_us` has passed."""
        began = self._clock.steady()
        timeout_us = min(timeout_us, current_timer().left_us(WRITE_LOCK_TIMEOUT_US))
        yield
        while (waited_us := self._clock.steady() - began) < timeout_us:
            pause(min(500 + waited_us / 16, max_pause_us))
            yield
