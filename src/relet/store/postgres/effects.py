"""The PostgreSQL transaction behind `ctx.transaction()` and `app.transaction()`, in which user code writes its rows.

The user's statements run with the server's default timeouts and planner settings. Relet switches back to its own
settings before it saves the job's outcome. That write must be fast, because other workers wait for its locks.

The transaction of a `ctx.transaction()` is marked with its run, so that a later run can end it. The mark is a suffix of
`application_name`. An advisory lock would take a query, after which the task could no longer choose its isolation
level. Like the lock, the name ends with the transaction, also behind a pooler.
"""

from __future__ import annotations

import re
from contextlib import AbstractContextManager, suppress
from functools import lru_cache

import psycopg
from psycopg.conninfo import conninfo_to_dict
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
from relet.store.postgres.address import Address
from relet.store.postgres.connection import (
    DEADLINE_US,
    LOST_HOST_SETTINGS,
    RELET_SETTINGS,
    STATEMENT_MS,
    TRANSACTION_TIMED_OUT,
    USE_DEFAULT_SETTINGS,
    USE_RELET_SETTINGS,
)
from relet.store.postgres.db_connection import PostgresDbConnection, PostgresTx
from relet.store.postgres.turn import all_plain, bind_logs_and_progress, fits_one_round_trip, run_turn_statement
from relet.store.postgres.wire import applying

USER_STATEMENT_DEADLINE_US = 24 * 3600 * SECOND
_BEFORE_OUTCOME = applying(b"relet_before_outcome", RELET_SETTINGS | LOST_HOST_SETTINGS)
"""The outcome locks the worker's session, which must be free before any other worker can take over its jobs."""
AFTER_CHECKPOINT = applying(
    b"relet_after_checkpoint", {"idle_in_transaction_session_timeout": str(STATEMENT_MS)} | LOST_HOST_SETTINGS
)
"""A checkpoint takes the same lock, but the user's statements may follow it."""


# ── The transaction ──


class PostgresEffects(RelationalEffects):
    """The PostgreSQL implementation of `EffectsTransaction`, which commits a task's writes together with its result."""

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
        """Save the job's outcome and logs. A simple success takes one round trip, and others take one per statement."""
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


# ── The transactions of earlier runs ──


OWN_NAME_CHARS = 25
"""What the mark leaves of the 63 characters that PostgreSQL keeps."""


def marking_sql(address: Address, mark: RunMark) -> str:
    """Return SQL that marks the current transaction, and makes the server end it if the run's host is lost."""
    settings = mark.keepalives() | {"application_name": f"{_own_name(address)}{_label(address, mark)}{mark.number}"}
    return "; ".join(f"set local {name} = '{value}'" for name, value in settings.items())


def end_earlier_runs(db: PostgresDbConnection, mark: RunMark) -> int | None:
    """End the transactions of this job's or step's earlier runs. Return the process id of one that this role may not end."""
    with db.single_read() as tx:
        outdated = tx.all("outdated_transactions", label=_label(db.address, mark), n=mark.number)
    refused: int | None = None
    for pid, name in outdated:
        with db.single_read() as tx:
            try:
                tx.all("outdated_transaction_end", pid=pid, label=name)
            except psycopg.errors.InsufficientPrivilege:
                refused = pid
    return refused


def _label(address: Address, mark: RunMark) -> str:
    return f" run {mark.digest(address.schema):016x}/"


@lru_cache(16)
def _own_name(address: Address) -> str:
    name = str(conninfo_to_dict(address.conninfo).get("application_name") or "")
    return re.sub(r"[^ -~]|['\\]", "?", name)[:OWN_NAME_CHARS]
