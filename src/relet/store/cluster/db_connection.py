"""The database connection to a cluster node's replica, which is its local SQLite copy of the store.

A write transaction runs on the replica first. Its changes are then appended to the log that all nodes share. The append
succeeds only if the replica was up to date, that is, if it had applied every earlier log entry.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, suppress
from typing import TypeVar

from relet.errors import Contended, ReletError, StoreError, StoreFull, StoreUnavailable, Unstorable, UsageError
from relet.runtime.clock import SECOND, Clock, Ids
from relet.store.cluster.folder import NodeState
from relet.store.cluster.log import REPLAY_FORMAT, SPLIT_FORMAT, Entry, LoggedEntry, NoAnswer, Queued
from relet.store.cluster.recorder import ChangeRecorder
from relet.store.cluster.replica import Damaged, Position, Replica
from relet.store.cluster.writer import Writer
from relet.store.connections.open_transactions import WRITE_LOCK_TIMEOUT_US
from relet.store.db.db_connection import ENDED_EARLY, EnqueueGaveWay, Overtaken
from relet.store.sqlite.db_connection import SqliteDbConnection
from relet.store.sqlite.driver import Driver
from relet.store.sqlite.file_identity import WatchedFile
from relet.store.sqlite.tx import SqliteTx

T = TypeVar("T")

NO_CLOCK = -1
"""The placeholder that the SQL function `relet.lease_clock()` always returns in a cluster.

Other stores use that clock to expire workers' leases, but the machines of a cluster share no monotonic clock.
`leases.py` describes how leases expire there.
"""
LONG_TRANSACTION_HOLD_US = 10 * SECOND
"""The longest time for which a transaction opened by user code may block the writes of other nodes.

Other nodes must wait for such a transaction, because Relet could not rerun the user's code after a write conflict.
"""
READ_CATCH_UP_US = 2 * SECOND
"""How long a read that found nothing waits for this node's database to catch up with the cluster."""


class _Attempt:
    """The progress of one attempt to run a write transaction and append its changes to the log."""

    def __init__(self, after: Position, began_at: int, common_format: int) -> None:
        self.common_format = common_format
        self.after = after
        self.began_at = began_at
        self.data = b""
        self.answer: LoggedEntry | Queued | NoAnswer | None = None
        """The result of the append request, or None if no request was sent."""


class _RollBack(Exception):
    """Raised internally to leave the local SQLite transaction without committing it."""


class ClusterDbConnection(SqliteDbConnection):
    """A `DbConnection` whose writes are replicated through the cluster's log.

    `write` raises Overtaken if another node wrote first. `repeat` catches that and runs the transaction again.
    """

    def __init__(
        self,
        url: str,
        connect: Callable[[], Driver],
        clock: Clock,
        log_id: str,
        writer: Writer,
        watched_file: WatchedFile | None = None,
    ) -> None:
        location = f"{log_id}-{writer.node.number}"
        super().__init__(
            url,
            lambda _: self._attach_recorder(connect()),
            clock,
            shared_memory=False,
            watched_file=watched_file,
            location=location,
        )
        self.writer = writer
        self._log_id = log_id
        self._ids = Ids()
        self._recorder: ChangeRecorder
        self._depth = 0
        self._is_current = False
        """True if this node's database is known to have every write that was acknowledged before the current call."""
        self._has_read = False

    def _attach_recorder(self, driver: Driver) -> Driver:
        self._recorder = ChangeRecorder(Replica(driver))
        return driver

    def clocks(self) -> dict[str, object]:
        return {"now_us": self.clock.now(), "steady_us": NO_CLOCK, "boot": self._log_id}

    def close(self) -> None:
        super().close()
        self.writer.log.close()

    # ── calls ─────────────────────────────────────────────────────────────────────────────────────────────────────
    def repeat(self, call: Callable[[], T]) -> T:
        """Run `call`, and run it again if its write conflicts with a write by another node.

        `call` may contain at most one write transaction. If it only reads and returns None ("not found"), this node's
        data may have been out of date, so it runs once more after the node has caught up.

        Raises Contended if the conflicts go on for longer than the write lock timeout.
        """
        deadline = self._real.steady() + WRITE_LOCK_TIMEOUT_US
        with self._call_scope():
            while True:
                try:
                    result = call()
                except Overtaken as error:
                    if self._real.steady() > deadline:
                        raise Contended(str(error)) from None
                    continue
                if result is not None or self._depth > 1 or not self._catch_up_after_empty_read():
                    return result

    @contextmanager
    def _call_scope(self) -> Generator[None]:
        self._depth += 1
        try:
            yield
        finally:
            self._depth -= 1
            if not self._depth:
                self._is_current = self._has_read = False
                self.writer.leave()
                self.writer.log.release_memory()

    def _catch_up_after_empty_read(self) -> bool:
        """After a read found nothing, let this node catch up with the cluster. Return whether to repeat the read.

        The wait is brief. If the node is stopped or refuses writes, for example without a majority, the empty result is
        accepted.
        """
        if self._is_current or not self._has_read or (state := self.writer.node.state()) is None or state.obstacle:
            return False
        self._is_current = True
        with suppress(NoAnswer, StoreError):
            head = self.writer.log.head()
            self.writer.wait(lambda _: self.position().number >= head, READ_CATCH_UP_US)
        return True

    def position(self) -> Position:
        """Return the position of the last log entry that the replica has applied."""
        with super().read():
            return self._recorder.replica.position()

    def catch_up(self) -> None:
        """Wait until this node's database has every write that was acknowledged before this call. Raises StoreError."""
        self._await_turn(Queued(self.writer.head(), -1))

    def confirm_reads(self) -> None:
        """Catch up with the cluster, so that a "not found" result can be trusted. Raises StoreUnavailable on failure."""
        if self._is_current:
            return
        with suppress(StoreError, NoAnswer):
            try:
                self.catch_up()
            except StoreFull:  # A full log can still be read.
                if self.writer.log.head() > self.position().number:
                    raise
            self._is_current = self._depth > 0
            return
        state = self.writer.node.state()
        reason = "is not running" if state is None else state.obstacle or "is behind the other nodes"
        raise StoreUnavailable(
            f"Node {self.writer.node.number} {reason}. The requested item was not found in this node's copy of the "
            "database, but that copy may be out of date. Try again later or on another node. See: relet cluster "
            "health"
        )

    def _await_turn(self, queued: Queued) -> None:
        def is_ready(state: NodeState) -> bool:
            if self.should_give_way is not None and self.should_give_way():
                raise EnqueueGaveWay
            return state.barrier > queued.join_revision and self.position().number >= queued.head

        self.writer.wait(is_ready)

    # ── transactions ──────────────────────────────────────────────────────────────────────────────────────────────
    @contextmanager
    def read(self) -> Generator[SqliteTx]:
        self._has_read = self._depth > 0
        with super().read() as tx:
            yield tx

    @contextmanager
    def write(self) -> Generator[SqliteTx]:
        # The caller may have left a callback (`meanwhile`) to run before any wait. Run it now, because this write
        # may block for seconds if etcd is unreachable.
        self._run_pending_work()
        with self._call_scope(), super().write() if self.in_long_transaction else self._replicated_write() as tx:
            yield tx

    @contextmanager
    def long_transaction(self) -> Generator[SqliteTx]:
        """Open a write transaction for user code, which Relet cannot run again after a conflict with another node.

        To rule out conflicts, this first waits until this node has the exclusive right to write.
        """
        with self._call_scope():
            if not self.in_long_transaction:
                self._queue_for_write()
            took_us = 0
            try:
                with super().long_transaction() as tx:
                    began_at = self._real.steady()
                    yield tx
                    took_us = self._real.steady() - began_at
            except Overtaken:
                raise (Unstorable(_TOO_LONG) if took_us > LONG_TRANSACTION_HOLD_US else Contended(_OVERTAKEN)) from None

    def _queue_for_write(self) -> None:
        """Wait until this node has the exclusive right to write to the cluster.

        Nodes queue up for that right, and the first in the queue blocks the writes of the others. To keep that time
        short, this method does the slow work before it joins the queue. It checks that the local database can be
        locked, and lets that database catch up with the cluster.
        """
        with suppress(_RollBack), super().write():
            raise _RollBack
        self.catch_up()
        self._await_turn(self.writer.join(LONG_TRANSACTION_HOLD_US))
        self._is_current = True

    def run_script(self, statements: Sequence[str]) -> None:
        """Run SQL statements in the open write transaction, and have the other nodes run the same SQL text.

        The transaction must contain nothing else. See `ChangeRecorder.run_script`.
        """
        self._recorder.run_script(statements)

    def request_comparison(self) -> int:
        """Make every node hash its copy of the database, so that the copies can be compared.

        The request is an entry in the replicated log. Returns the number of that entry.
        """

        def append() -> int:
            with self._replicated_write(compare=True):
                return self._recorder.replica.position().number + 1

        return self.repeat(append)

    @contextmanager
    def _replicated_write(self, *, compare: bool = False) -> Generator[SqliteTx]:
        common_format = self.writer.state().format
        attempt: _Attempt | None = None
        try:
            with super().write() as tx:
                attempt = _Attempt(self._writable_position(), self._real.steady(), common_format)
                with self._recorder.recording(replays=common_format >= REPLAY_FORMAT):
                    yield tx
                    entry = self._build_entry(tx, attempt, compare)
                self._publish(attempt, entry)
        except _RollBack:
            assert attempt is not None
            self._resolve_attempt(attempt)
        except ReletError as error:
            # If the entry reached the replicated log, the write has taken effect although the local commit failed.
            if attempt is not None and isinstance(attempt.answer, LoggedEntry):
                self._resolve_attempt(attempt)
                return
            if attempt is not None and not isinstance(error, StoreError):
                self._confirm_current(attempt.after)
            raise
        finally:
            if attempt is not None:
                self._recorder.may_commit = False

    def _writable_position(self) -> Position:
        try:
            position = self._recorder.replica.checked_position()
        except Damaged as damage:
            raise self.writer.refusal(f"has to replace its replica of the database: {damage}") from None
        if position.log != self._log_id:
            raise self.writer.refusal("has a replica of the database that belongs to another cluster")
        if position.number == 0:
            raise self.writer.refusal("is waiting for a second node to join the cluster")
        return position

    def _build_entry(self, tx: SqliteTx, attempt: _Attempt, compare: bool) -> Entry:
        if not tx.driver.in_transaction():
            raise UsageError(ENDED_EARLY)
        statements, earlier, patchset = self._recorder.changes()
        counters = self._recorder.counter_changes(statements)
        if not (statements or counters or earlier or patchset or compare):
            raise _RollBack
        return Entry(
            node=self.writer.node.number,
            token=self._ids.session(),
            layout=self._recorder.replica.layout() if statements else attempt.after.layout,
            statements=(*statements, *counters),
            patchset=patchset,
            wakes=tx.made_work or bool(tx.freed),
            compare=compare,
            earlier=earlier,
            compare_counters=compare and attempt.common_format >= SPLIT_FORMAT,
        )

    def _publish(self, attempt: _Attempt, entry: Entry) -> None:
        """Append a transaction's entry to the replicated log and, if that succeeds, allow the local commit.

        One kind of entry is never committed here: a request that all nodes hash their databases for comparison. The
        background thread that applies the log must handle it, in order to take the hash at exactly that entry.
        """
        attempt.data = entry.encode(attempt.common_format)
        hold_us = SECOND + 2 * (self._real.steady() - attempt.began_at) + len(attempt.data)
        try:
            attempt.answer = self.writer.append(attempt.after, attempt.data, min(hold_us, WRITE_LOCK_TIMEOUT_US))
        except NoAnswer as failure:
            attempt.answer = failure
        if not isinstance(attempt.answer, LoggedEntry) or entry.compare:
            raise _RollBack
        self._recorder.replica.advance(attempt.answer, entry.layout)
        self._is_current = self._recorder.may_commit = True

    def _resolve_attempt(self, attempt: _Attempt) -> None:
        """Find out the outcome of a write transaction that was rolled back on this node.

        The write may still have reached the replicated log, and has then taken effect. Returns normally if the caller
        may use the transaction's result. Raises Overtaken if another node wrote first, so that the transaction has to
        run again. SQLite's write lock is not held during this call.
        """
        answer = attempt.answer
        if isinstance(answer, NoAnswer):
            answer = self.writer.resolve(attempt.after, attempt.data, answer)
        if answer is None:
            self._confirm_current(attempt.after)
        elif isinstance(answer, Queued):
            self._start_over(answer)
        else:
            self._is_current = True
            self.writer.leave()
            # The write has taken effect. Wait for the local database only so that the caller can read its own write.
            with suppress(StoreError):
                self.writer.wait(lambda _: self.position().number > attempt.after.number)

    def _confirm_current(self, seen: Position) -> None:
        """Check that a transaction that only read has seen the cluster's latest data.

        `seen` is the last log entry that this node had applied. If newer ones exist, this raises Overtaken so that the
        transaction runs again.
        """
        if not self._is_current and (head := self.writer.head()) > seen.number:
            self._start_over(Queued(head, -1))
        self._is_current = True

    def _start_over(self, queued: Queued) -> None:
        self._await_turn(queued)
        self._is_current = True
        raise Overtaken(_OVERTAKEN)


_OVERTAKEN = "Another node of the cluster wrote first. Nothing was written; repeat the call."
_TOO_LONG = (
    f"This transaction was open for more than {LONG_TRANSACTION_HOLD_US // SECOND} s, so the other nodes of the "
    "cluster stopped waiting for it. Nothing was written. Do the slow work before the transaction begins."
)
