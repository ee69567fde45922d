"""Change schedules in a caller's own transaction, with the code that changes them on the store's connection."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, TypeVar, cast

from relet.job.job import NewJob
from relet.runtime.clock import SystemClock
from relet.store.db.db_connection import DbConnection, Params, Row, SqlScript, SqlStep, Tx
from relet.store.external_tx.transactions import Transactions, await_despite_cancellation
from relet.store.port.store import Store
from relet.store.relational.access import AccessMethods
from relet.store.relational.insights import RelationalInsights
from relet.store.schedules.schedules import ScheduleMethods

T = TypeVar("T")


def call_joined(writer: Transactions, tx: object, work: Callable[[Store], T]) -> T:
    """Call `work` with a store whose statements run in the transaction of `tx`."""
    return work(_store(writer, lambda step: writer.write(tx, partial(_script, step))))


async def acall_joined(writer: Transactions, tx: object, work: Callable[[Store], T]) -> T:
    """The async version of `call_joined`. `work` runs in a thread, and its statements on the caller's event loop."""
    import asyncio

    loop = asyncio.get_running_loop()

    def run(step: SqlStep) -> list[Row]:
        return asyncio.run_coroutine_threadsafe(writer.awrite(tx, partial(_script, step)), loop).result()

    # The thread must not use the connection after the caller has moved on.
    return await await_despite_cancellation(asyncio.to_thread(work, _store(writer, run)))


def _script(step: SqlStep) -> SqlScript[list[Row]]:
    return (yield step)


def _store(writer: Transactions, run: Callable[[SqlStep], list[Row]]) -> Store:
    return cast("Store", _JoinedStore(cast("DbConnection", _JoinedConnection(writer, run))))


class _JoinedConnection:
    """The parts of `DbConnection` and `Tx` that schedules need. Each statement has a savepoint of its own."""

    def __init__(self, writer: Transactions, run: Callable[[SqlStep], list[Row]]) -> None:
        self.cipher = writer.cipher
        self._run = run

    def write(self) -> AbstractContextManager[_JoinedConnection]:
        return nullcontext(self)

    read = single_read = single_write = write

    def all(self, name: str, **params: Any) -> list[Row]:
        return self.each(name, [params])

    def each(self, name: str, rows: Sequence[Params]) -> list[Row]:
        found = self._run(SqlStep(name, rows, fetch=True)) if rows else []
        return found if self.cipher is None else self.cipher.decrypt_rows(name, found)

    def many(self, name: str, rows: Sequence[Params]) -> None:
        self._run(SqlStep(name, rows))

    def run(self, name: str, **params: Any) -> int:
        """Run a statement that writes one row. The drivers' adapters do not count rows."""
        self._run(SqlStep(name, [params]))
        return 1


class _JoinedStore(ScheduleMethods, AccessMethods):
    """The store's methods for schedules and the audit log."""

    def __init__(self, db: DbConnection) -> None:
        self._db = db
        self.real_clock = SystemClock()
        self.insights = RelationalInsights(db)

    def _resolve_after_commit(self, jobs: Sequence[NewJob]) -> None:
        """Do nothing, because saving a schedule enqueues no job."""

    def _end_cancelled_runs(self, tx: Tx, job_ids: Sequence[bytes]) -> None:
        """Leave that to the workers, which start no job with a cancel request. The caller's transaction may be long."""
