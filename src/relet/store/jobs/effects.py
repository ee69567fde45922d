"""Commit a task's own database writes and its job's outcome in one transaction, in the store's database."""

from __future__ import annotations

from contextlib import AbstractContextManager, ExitStack
from typing import Any

from relet.job.settlement import Settle, SettleAnswer
from relet.store.db.db_connection import DbConnection, Tx
from relet.store.jobs.turn import write_job_updates, write_settles
from relet.store.metrics.costs import write_spend
from relet.store.metrics.run_stats import count_runs
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates, LimitPause


class _RollBack(Exception):
    """Raised internally to leave the transaction's block with a rollback. It never reaches a caller."""


class RelationalEffects:
    """A transaction that commits a task's own database writes together with the outcome of its job.

    Saving the outcome locks the worker's row in the table `session`. The task may run for a long time, so that row is
    locked only just before the commit.

    A worker uses this class as an `EffectsTransaction`. Code outside a worker has no outcome to save, and uses it as a
    plain `StoreTransaction`. Both interfaces are in `relet.store.port.store`.
    """

    def __init__(self, db: DbConnection, session_id: bytes, store: Store) -> None:
        self.store = store
        self.take_over = db.take_over
        self._session_id = session_id
        self._stack = ExitStack()
        self._tx = self._stack.enter_context(self._begin(db))

    def _begin(self, db: DbConnection) -> AbstractContextManager[Tx]:
        return db.long_transaction()

    @property
    def connection(self) -> Any:
        return self._tx.connection

    def settle(self, settle: Settle, updates: JobUpdates) -> SettleAnswer:
        """Commit the job's outcome together with the task's own database writes.

        If the store refuses the outcome, for example because the worker has lost the job, everything is rolled back.
        The job cannot be taken from the worker in the middle of this write, even if its lease expires. A lock on the
        worker's row in the table `session` prevents that.
        """
        answer = SettleAnswer.FENCED
        try:
            with self._stack:
                answer = self._write_outcome(settle, updates)
                if answer is not SettleAnswer.ACCEPTED:
                    raise _RollBack
        except _RollBack:
            pass
        return answer

    def _write_outcome(self, settle: Settle, updates: JobUpdates) -> SettleAnswer:
        self._tx.all("session_lock_shared", session_id=self._session_id)
        pauses = (*updates.limit_pauses, *(self._write_updates(settle, updates) if updates else ()))
        (answer,) = write_settles(self._tx, self._session_id, [settle], pauses=pauses)
        count_runs(self._tx, [settle], [answer])
        return answer

    def commit(self) -> None:
        with self._stack:
            pass

    def _write_updates(self, settle: Settle, updates: JobUpdates) -> list[LimitPause]:
        """Write the job's progress, logs and costs.

        If the costs use up a spending budget, a concurrency or rate limit may have to be paused. Return those pauses
        for the caller to apply.

        The worker may be saving the same progress and logs on another connection (`Store.turn`). To avoid a deadlock,
        both connections first lock the job's row in the table `running`.
        """
        self._tx.all("settle_lock", job_id=settle.job_id, session_id=self._session_id, epoch=settle.epoch)
        return write_spend(self._tx, write_job_updates(self._tx, self._session_id, updates))

    def is_connection_loss(self, error: BaseException) -> bool:  # noqa: ARG002  a SQLite file cannot disconnect
        return False

    def roll_back(self) -> None:
        try:
            with self._stack:
                raise _RollBack
        except _RollBack:
            pass
