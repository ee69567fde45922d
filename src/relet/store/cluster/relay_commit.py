"""Commit a group of relayed calls as one log entry. See `relay_calls.py`."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import msgspec

from relet.errors import OutcomeUnknown, ReletError
from relet.runtime.clock import FAR_PAST, SECOND
from relet.store.cluster.db_connection import ClusterDbConnection
from relet.store.cluster.relay_calls import (
    CONTENTION_US,
    DECLINED,
    UNKNOWN,
    EnqueueCall,
    EnqueuedJob,
    RelayOutcome,
    RelayReply,
    RelayRequest,
    TurnCall,
)
from relet.store.cluster.store import ClusterStore
from relet.store.db.db_connection import run_script
from relet.store.jobs.enqueue import enqueue_script
from relet.store.jobs.enqueue_routes import Route
from relet.store.port.values import TurnResult
from relet.store.sqlite.enqueue import write_due_jobs
from relet.store.sqlite.tx import SqliteTx

MAX_CALL_AGE_US = 15 * SECOND
"""An older call is declined, because a caller that has died cannot void it. The nodes' clocks may differ by 10 s."""


class RelayCommitter:
    """Runs calls of other processes with the same functions as their own stores would."""

    def __init__(self, db: ClusterDbConnection, notifier_name: str) -> None:
        self._db = db
        self._store = ClusterStore(db, notifier_name)
        self._written_at: dict[int, int] = {}
        """When a call from each node has last changed a row."""
        self.has_failed = False
        """Whether the last group could not be written, for a reason that none of its calls had."""

    def commit(self, requests: Sequence[RelayRequest]) -> list[RelayReply]:
        """Write the calls, and return their replies in the same order. Never raises."""
        self.has_failed = True
        try:
            results = self._db.repeat(partial(self._write, requests))
        except Exception as error:  # noqa: BLE001  Every caller needs a reply.
            wrote_nothing = isinstance(error, ReletError) and not isinstance(error, OutcomeUnknown)
            return [DECLINED if wrote_nothing else UNKNOWN] * len(requests)
        self.has_failed = False
        entry = self._db.last_entry
        return [
            RelayReply(RelayOutcome.DONE, results[index], entry, self._has_written_for_others(request.node))
            if index in results
            else DECLINED
            for index, request in enumerate(requests)
        ]

    def _write(self, requests: Sequence[RelayRequest]) -> dict[int, bytes]:
        """Return the encoded result of each call that was written, by its index."""
        results: dict[int, bytes] = {}
        with self._db.write() as tx:
            ((term,),) = tx.all("relay_term")
            now = self._db.clock.now()
            # Enqueues go first, so that the turns of the same group can claim their jobs.
            for index, request in sorted(enumerate(requests), key=lambda pair: isinstance(pair[1].call, TurnCall)):
                is_valid = request.term == term and abs(now - request.sent_at) < MAX_CALL_AGE_US
                if is_valid and (result := self._try_call(tx, request)) is not None:
                    results[index] = result
        return results

    def _try_call(self, outer: SqliteTx, request: RelayRequest) -> bytes | None:
        """Run a call. If it raises an error, undo it and return None, so that its caller meets the error itself."""
        changes_before = outer.connection.total_changes()
        try:
            with self._db.savepoint(outer) as tx:
                result = msgspec.msgpack.encode(self._run(tx, request.call))
        except Exception:  # noqa: BLE001  See the docstring.
            return None
        if outer.connection.total_changes() != changes_before:
            self._written_at[request.node] = self._db.clock.steady()
        return result

    def _run(self, tx: SqliteTx, call: EnqueueCall | TurnCall) -> list[EnqueuedJob] | TurnResult:
        if isinstance(call, TurnCall):
            return self._store.turn_in(tx, call.session_id, call.settles, call.updates, call.request)
        if call.route is Route.DUE_NOW:
            answers = write_due_jobs(tx, call.jobs, call.batches)
        else:
            answers = run_script(tx, enqueue_script(call.jobs, call.batches))
        return [EnqueuedJob.of(answer) for answer in answers]

    def _has_written_for_others(self, node: int) -> bool:
        latest = max((at for other, at in self._written_at.items() if other != node), default=FAR_PAST)
        return self._db.clock.steady() - latest < CONTENTION_US
