"""Send a connection's enqueues and turns to the relay while several nodes write. See `relay_calls.py`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from ssl import SSLContext
from typing import Protocol

import msgspec

from relet.errors import OutcomeUnknown, StoreError
from relet.job.job import NewBatch, NewJob
from relet.job.settlement import Settle
from relet.runtime.clock import FAR_PAST, MS, SECOND
from relet.store.cluster.channel import Channel, ErrorResponse
from relet.store.cluster.config import Cluster
from relet.store.cluster.db_connection import ClusterDbConnection
from relet.store.cluster.folder import NodeState
from relet.store.cluster.log import NoAnswer, NotSent
from relet.store.cluster.relay_calls import (
    CONTENTION_US,
    DECLINED,
    MAX_CALL_BYTES,
    MAX_CALL_JOBS,
    RELAY_PATH,
    UNKNOWN,
    EnqueueCall,
    EnqueuedJob,
    RelayOutcome,
    RelayReply,
    RelayRequest,
    TurnCall,
)
from relet.store.db.call_timer import current_timer, steady
from relet.store.db.db_connection import EnqueueGaveWay
from relet.store.jobs.enqueue_routes import Route
from relet.store.port.values import ClaimRequest, Enqueued, JobUpdates, TurnResult

REPLY_TIMEOUT_US = 2 * SECOND
BYPASS_US = 10 * SECOND
"""How long a connection avoids a relay that has failed. Within that time, its own node notices a lasting failure."""
MAX_BUSY_US = 10 * SECOND
"""How long a call is sent again to a relay that is busy."""
RELAY_KNOWN_US = 3 * SECOND
"""How long the relay in the node's state file is trusted after the node has last checked it."""
CHANGEOVER_US = 500 * MS
"""When a node stops using the relay, its last relayed calls overtake its own writes. For this time, that is ignored."""
MAX_IDLE_US = 20 * SECOND
"""A connection that has been idle for longer is not reused, because the relay may close it during the request."""

_REPLIES = msgspec.msgpack.Decoder(RelayReply)
_ENQUEUED = msgspec.msgpack.Decoder(list[EnqueuedJob])
_TURN_RESULT = msgspec.msgpack.Decoder(TurnResult)


class RelayTransport(Protocol):
    """The connection over which one store connection reaches the relay."""

    def post(self, node: int, body: bytes) -> bytes:
        """Send a request and return the reply. Raises NotSent if the request will never run, and else NoAnswer."""
        ...

    def close(self) -> None:
        """Close the connection. The next request opens a new one."""
        ...


class HttpsTransport:
    """Reaches the relay at its node's own HTTPS server."""

    def __init__(self, cluster: Cluster, context: SSLContext) -> None:
        self._cluster = cluster
        self._context = context
        self._channel: Channel | None = None
        self._node = 0
        self._answered_at = FAR_PAST

    def post(self, node: int, body: bytes) -> bytes:
        if self._channel is None or node != self._node or steady() - self._answered_at > MAX_IDLE_US:
            self.close()
            # A node that has been replaced may have a new address.
            self._channel = Channel(self._cluster.reread().addresses[node], self._context)
            self._node = node
        self._answered_at = FAR_PAST
        try:
            with self._channel.post(RELAY_PATH, body, REPLY_TIMEOUT_US) as response:
                reply = response.read()
        except ErrorResponse as error:  # Unlike etcd, a node sends an error only before it accepts a request.
            raise NotSent(str(error)) from None
        self._answered_at = steady()
        return reply

    def close(self) -> None:
        if self._channel is not None:
            self._channel.close()


@cache
def _lost_calls(_location: str) -> set[object]:
    """Return a token for each lost call of this process to a store that has not been voided yet.

    The set belongs to the process, because a worker reopens its connection after a few errors.
    """
    return set()


class RelayClient:
    """One connection's route to the relay.

    `enqueue` and `turn` return None if nothing was written, and the caller then writes the call itself. After a lost
    reply, they raise OutcomeUnknown.
    """

    def __init__(self, db: ClusterDbConnection, transport: RelayTransport) -> None:
        self._db = db
        self._transport = transport
        self._lost_calls = _lost_calls(db.location)
        self._bypass_until: dict[int, int] = {}

    def enqueue(self, route: Route, jobs: Sequence[NewJob], batches: Sequence[NewBatch]) -> list[Enqueued] | None:
        if (reply := self._call(EnqueueCall(route, jobs, batches))) is None:
            return None
        # The caller may want to read its jobs back. But they are committed, whatever happens to this wait.
        with suppress(StoreError, EnqueueGaveWay):
            self._db.await_entry(reply.entry)
        return [job.as_answer() for job in _ENQUEUED.decode(reply.result)]

    def turn(
        self, session_id: bytes, settles: Sequence[Settle], updates: JobUpdates, request: ClaimRequest | None
    ) -> TurnResult | None:
        portable = [msgspec.structs.replace(settle, log_context=None) for settle in settles]
        if (reply := self._call(TurnCall(session_id, portable, updates, request))) is None:
            return None
        try:
            self._db.await_entry(reply.entry)
        except StoreError as error:
            # A job must not start before this replica has its claim, or a flow could miss the steps that it has saved.
            raise self._outcome_unknown() from error
        return _TURN_RESULT.decode(reply.result)

    def close(self) -> None:
        self._transport.close()

    def _call(self, call: EnqueueCall | TurnCall) -> RelayReply | None:
        """Return the reply if the relay has written the call."""
        db = self._db
        if db.in_long_transaction or db.cipher is not None:  # A node has none of the application's keys.
            return None
        self._void_lost_calls()
        deadline = db.clock.steady() + MAX_BUSY_US
        while True:
            state = db.writer.node.state()
            if state is None or not self._should_relay(state) or (body := self._encode(call)) is None:
                return None
            reply = self._send(state.relay, body)
            now = db.clock.steady()
            if reply.is_contended and now - state.contended_at > CONTENTION_US // 4:
                db.writer.node.note_contention(now)
            if not reply.is_busy or now >= deadline:
                return None if reply.outcome is RelayOutcome.DECLINED else reply

    def _should_relay(self, state: NodeState) -> bool:
        now = self._db.clock.steady()
        since_contention_us = now - state.contended_at
        if self._db.writer.is_queued:
            # Another node has overtaken this call, which now has its turn. The relay would have to wait behind it.
            if since_contention_us > CONTENTION_US + CHANGEOVER_US:
                self._db.writer.node.note_contention(now)
            return False
        return (
            since_contention_us < CONTENTION_US
            and state.relay != 0
            and 0 <= now - state.relay_known_at < RELAY_KNOWN_US
            and now >= self._bypass_until.get(state.relay, FAR_PAST)
            and not state.obstacle
            and current_timer().left_us() > 2 * REPLY_TIMEOUT_US  # The recovery from a lost reply needs time too.
        )

    def _encode(self, call: EnqueueCall | TurnCall) -> bytes | None:
        """Return the request for a call, or None if the call is too large or has a value that cannot be sent."""
        if call.size > MAX_CALL_JOBS:
            return None
        db = self._db
        with db.read() as tx:
            ((term,),) = tx.all("relay_term")
        try:
            body = msgspec.msgpack.encode(RelayRequest(db.writer.node.number, term, db.clock.now(), call))
        except (TypeError, ValueError, OverflowError):
            return None
        return body if len(body) <= MAX_CALL_BYTES else None

    def _send(self, relay: int, body: bytes) -> RelayReply:
        """Return a reply that is done or declined. Raises OutcomeUnknown."""
        reply = UNKNOWN  # This also holds if an exception such as KeyboardInterrupt ends the wait.
        try:
            reply = _REPLIES.decode(self._transport.post(relay, body))
        except NotSent:
            reply = DECLINED
            self._bypass(relay)
        except (NoAnswer, msgspec.DecodeError):
            pass
        finally:
            if reply.outcome is RelayOutcome.UNKNOWN:
                self._lost_calls.add(object())
        if reply.outcome is not RelayOutcome.UNKNOWN:
            return reply
        self._bypass(relay)
        try:
            self._void_lost_calls()
        except (StoreError, EnqueueGaveWay) as error:
            raise self._outcome_unknown() from error
        raise self._outcome_unknown()

    def _bypass(self, relay: int) -> None:
        self._bypass_until[relay] = self._db.clock.steady() + BYPASS_US

    def _void_lost_calls(self) -> None:
        """Make sure that no lost call of this process can still run. This replica then shows which of them did."""
        if lost := self._lost_calls.copy():
            self._db.repeat(self._increase_term)
            self._lost_calls.difference_update(lost)

    def _increase_term(self) -> None:
        with self._db.write() as tx:
            tx.run("relay_next_term")

    def _outcome_unknown(self) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"Node {self._db.writer.node.number} lost contact with the cluster's leader during a write, which may or "
            "may not have happened. See: relet cluster health"
        )
