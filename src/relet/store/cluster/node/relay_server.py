"""Collect the calls that other processes send to this node, and commit them in groups. See `relay_calls.py`."""

from __future__ import annotations

from concurrent.futures import Future
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Event
from typing import NamedTuple

import msgspec

from relet.errors import StoreError
from relet.runtime.clock import MS, SECOND
from relet.store.cluster.db_connection import ClusterDbConnection
from relet.store.cluster.relay_calls import BUSY, DECLINED, MAX_CALL_JOBS, RelayReply, RelayRequest
from relet.store.cluster.relay_commit import RelayCommitter
from relet.store.db.call_timer import CallTimer, steady

MAX_GROUP_CALLS = 64
WAIT_US = 800 * MS
"""How long after its arrival a call is declined if it still waits. The append must fit into its caller's timeout too."""
LOCK_WAIT_US = 100 * MS
"""How long the relay waits for its replica's lock. Only the processes of this node have a reason to wait longer."""
PROBE_PAUSE_US = 50 * MS

_REQUESTS = msgspec.msgpack.Decoder(RelayRequest)


class _WaitingCall(NamedTuple):
    request: RelayRequest
    arrived_at: int
    reply: Future[RelayReply]


class RelayServer:
    """Takes calls from the HTTPS server's threads, and writes them in the thread that calls `step`.

    After a group has failed, for example on a locked replica, calls are declined at once until a write succeeds again.
    But if the group has only run out of time in a writer queue that moves, the relay is **busy**. It then keeps its
    ticket, and asks each caller whose call it declines to send that call again.
    """

    def __init__(self, db: ClusterDbConnection, notifier_name: str, stop: Event) -> None:
        db.lock_timeout_us = LOCK_WAIT_US
        db.keeps_ticket = True
        self._db = db
        self._committer = RelayCommitter(db, notifier_name)
        self._stop = stop
        self._waiting = SimpleQueue[_WaitingCall]()
        self._is_blocked = False
        self._is_busy = False
        self._seen_entry = 0

    def answer(self, body: bytes) -> bytes:
        """Wait until the call in `body` has an outcome, and return the encoded reply."""
        return msgspec.msgpack.encode(self._reply_to(body))

    def _reply_to(self, body: bytes) -> RelayReply:
        try:
            request = _REQUESTS.decode(body)
        except (msgspec.DecodeError, UnicodeDecodeError):
            return DECLINED
        if self._is_blocked or self._stop.is_set() or request.call.size > MAX_CALL_JOBS:
            return DECLINED
        reply = Future[RelayReply]()
        self._waiting.put(_WaitingCall(request, steady(), reply))
        with suppress(TimeoutError):
            return reply.result(WAIT_US / SECOND)
        if not reply.cancel():
            return reply.result()
        return BUSY if self._is_busy else DECLINED

    def step(self) -> None:
        """Wait for calls and commit one group of them. While calls are declined, only test whether a write works.

        A busy relay first waits for its turn, and takes no calls until it has it.
        """
        if self._is_busy:
            try:
                with CallTimer(steady(), WAIT_US):
                    self._db.await_turn(hold_us=SECOND)
            except StoreError:
                self._update_state(has_failed=True)
                return
        group = self._take_group()
        if self._is_blocked:
            for call in group:
                call.reply.set_result(DECLINED)
            group = []
        with CallTimer(group[0].arrived_at if group else steady(), WAIT_US):
            replies = self._committer.commit([call.request for call in group])
        self._update_state(has_failed=self._committer.has_failed)
        for call, reply in zip(group, replies, strict=True):
            call.reply.set_result(BUSY if self._is_busy and reply == DECLINED else reply)

    def _update_state(self, *, has_failed: bool) -> None:
        self._is_busy = has_failed and self._db.writer.is_queued and self._has_queue_moved()
        self._is_blocked = has_failed and not self._is_busy
        if not self._is_busy:
            self._db.writer.leave()

    def _has_queue_moved(self) -> bool:
        """Return whether the replica has an entry that was appended during the last wait."""
        # The head is outdated if the ticket could not be renewed, and then an entry must not count twice.
        known_entry = max(self._db.writer.queued_head, self._seen_entry)
        with suppress(StoreError):
            self._seen_entry = self._db.position().number
        return self._seen_entry > known_entry

    def _take_group(self) -> list[_WaitingCall]:
        calls: list[_WaitingCall] = []
        timeout = PROBE_PAUSE_US / SECOND if self._is_blocked or self._is_busy else None
        with suppress(Empty):
            call = self._waiting.get(timeout=timeout)
            while True:
                if call.reply.set_running_or_notify_cancel():
                    calls.append(call)
                if len(calls) == MAX_GROUP_CALLS:
                    break
                call = self._waiting.get_nowait()
        return calls
