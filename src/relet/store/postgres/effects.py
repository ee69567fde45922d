"""The PostgreSQL transaction behind `ctx.transaction()` and `app.transaction()`, in which user code writes its rows.

The user's statements run with the server's default timeouts and planner settings. Relet switches back to its own
settings before it saves the job's outcome. That write must be fast, because other workers wait for its locks.
"""

from __future__ import annotations

from contextlib import AbstractContextManager, suppress

import psycopg
from psycopg.pq import TransactionStatus

from relet.errors import StoreUnavailable, UsageError
from relet.job.settlement import Settle, SettleAnswer
from relet.runtime.clock import SECOND
from relet.store.db.db_connection import DbConnection, Tx
from relet.store.jobs.effects import RelationalEffects
from relet.store.jobs.turn import fence_of
from relet.store.port.run_locks import RunMark
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates
from relet.store.postgres.connection import (
    DEADLINE_US,
    LOST_HOST_SETTINGS,
    RELET_SETTINGS,
    STATEMENT_MS,
    USE_DEFAULT_SETTINGS,
    USE_RELET_SETTINGS,
)
from relet.store.postgres.db_connection import PostgresDbConnection, PostgresTx
from relet.store.postgres.failures import TRANSACTION_TIMED_OUT
from relet.store.postgres.run_locks import marking_sql
from relet.store.postgres.turn import all_plain, run_turn_statement
from relet.store.postgres.turn_updates import bind_logs_and_progress, fits_one_round_trip
from relet.store.postgres.wire import applying

USER_STATEMENT_DEADLINE_US = 24 * 3600 * SECOND
_BEFORE_OUTCOME = applying(b"relet_before_outcome", RELET_SETTINGS | LOST_HOST_SETTINGS)
"""The outcome locks the worker's session, which must be free before any other worker can take over its jobs."""
AFTER_CHECKPOINT = applying(
    b"relet_after_checkpoint", {"idle_in_transaction_session_timeout": str(STATEMENT_MS)} | LOST_HOST_SETTINGS
)
"""A checkpoint takes the same lock, but the user's statements may follow it."""


class PostgresEffects(RelationalEffects):
    """The PostgreSQL implementation of `EffectsTransaction`: a transaction that commits a task's writes together with
    its result.
    """

    def __init__(self, db: PostgresDbConnection, session_id: bytes, store: Store, mark: RunMark | None = None) -> None:
        self._marking_sql = "" if mark is None else marking_sql(db.address, mark)
        super().__init__(db, session_id, store)
        self._schema = db.address.schema
        self.connection.deadline_us = USER_STATEMENT_DEADLINE_US

    def _begin(self, db: DbConnection) -> AbstractContextManager[Tx]:
        assert isinstance(db, PostgresDbConnection)
        return db.long_transaction(f"{USE_DEFAULT_SETTINGS.decode()}; {self._marking_sql}")

    def settle(self, settle: Settle, updates: JobUpdates) -> SettleAnswer:
        self._end_user_statements()
        return super().settle(settle, updates)

    def _write_outcome(self, settle: Settle, updates: JobUpdates) -> SettleAnswer:
        """Save the job's outcome and logs.

        A simple success takes one round trip to the server. Other cases take one for each SQL statement.
        """
        tx = self._tx
        assert isinstance(tx, PostgresTx)
        if updates.records or not (fits_one_round_trip(updates) and all_plain([settle])):
            tx.execute(*_BEFORE_OUTCOME)
            return super()._write_outcome(settle, updates)
        before = [_BEFORE_OUTCOME]
        # Take locks in the same order as the base class's implementation, to avoid deadlocks.
        if updates:
            before += tx.bind("session_lock_shared", [{"session_id": self._session_id}])
            before += tx.bind("settle_lock", [fence_of(self._session_id, settle)])
            before += bind_logs_and_progress(tx, self._session_id, [settle], updates)
        if run_turn_statement(tx, self._schema, self._session_id, [settle], None, before).missing:
            return super()._write_outcome(settle, JobUpdates())
        return SettleAnswer.ACCEPTED

    def commit(self) -> None:
        self._end_user_statements()
        with suppress(psycopg.OperationalError):
            self.connection.execute(USE_RELET_SETTINGS)
        if self.connection.closed:
            self.roll_back()
            raise StoreUnavailable(
                f"PostgreSQL store {self.store.url}: the connection was lost before the commit. Nothing of the "
                "transaction was written; repeat all of it."
            )
        super().commit()

    def _end_user_statements(self) -> None:
        """Restore Relet's own timeout on the connection, now that the user's SQL has run.

        If one of the user's statements has failed, roll back and raise UsageError.
        """
        self.connection.deadline_us = DEADLINE_US
        if self.connection.info.transaction_status == TransactionStatus.INERROR:
            self.roll_back()
            raise UsageError(
                "A statement in the transaction failed, and the function continued. PostgreSQL commits nothing after "
                "a failed statement, so nothing was written. Let the error propagate out of the function, or run the "
                "statement in its own block: with conn.transaction()."
            )

    def is_connection_loss(self, error: BaseException) -> bool:
        """Return whether this error is due to a lost connection, which does not count as the task's fault.

        The result is False if the server closed the connection because the transaction was idle or open for too long.
        The task has caused that itself.
        """
        ended = isinstance(error, psycopg.Error) and error.sqlstate in TRANSACTION_TIMED_OUT
        return self.connection.closed and not ended

    def roll_back(self) -> None:
        self.connection.deadline_us = DEADLINE_US
        super().roll_back()
