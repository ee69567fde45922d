"""The transaction in which a task writes to the store's own database, committed together with the run's outcome."""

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
    """The transaction in which a task's own database writes are committed together with the outcome of its job.

    This implements `relet.store.port.store.EffectsTransaction`. The worker's row in the table `session` is not locked
    until the outcome is written, because the task may run for a long time. Outside a worker, the class serves as a
    plain `relet.store.port.store.StoreTransaction`.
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
        """Write the job's outcome and commit. Roll back everything if the outcome is refused.

        The worker's row in the table `session` is locked during this write. If the worker's lease expires, its jobs are
        therefore taken away either before or after the write, never in the middle.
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

        If those costs use up a budget, the per-key limits that the caller must pause are returned.

        The worker may be writing the same progress and log lines on another connection, in `Store.turn`. Both lock the
        job's row in the table `running` first, so they cannot deadlock.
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
