"""The base class of the store's mixins, and the helpers that retry after lock contention or a lost connection."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial, wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from relet.errors import Contended, OutcomeUnknown, StoreUnavailable, Unconfirmed
from relet.runtime.clock import SECOND, Clock, jitter, pause
from relet.store.db.call_timer import current_timer
from relet.store.db.db_connection import DbConnection, Deadlocked, Overtaken, Row, Tx
from relet.store.port.isolation import NO_LIMIT, Isolation, Selection

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S", bound="StoreMethods")

BatchWork = Callable[[Tx, Selection], R]
"""A function that does one batch of background work, such as deleting old jobs, in a transaction.

It must filter its rows through `Selection.take` before it processes them. That filter drops the rows that have caused
errors before.
"""

RETRY_DELAYS_US = (5_000, 20_000, 80_000, 300_000)
SLOW_ATTEMPT_US = SECOND
"""A failed store call that took longer than this is not retried.

Such a call has already waited for a lock or for the server, and a retry would probably wait as long again. A deadlock
is still retried, because the database has already ended it by the time that it reports the error.
"""


def retry_transient(method: Callable[Concatenate[S, P], R]) -> Callable[Concatenate[S, P], R]:
    """Decorate a store method so that it is retried after a temporary error, if it is certain that nothing was written.

    - A deadlock, a conflict with another transaction or a lock timeout is retried several times.
    - A lost connection, or a server that has become read-only, is retried once.

    The last error is raised to the caller. Use this for methods that applications and operators call. Methods that only
    workers call do not need it, because the workers' loops have their own backoff.
    """

    @wraps(method)
    def call_with_retries(store: S, /, *args: P.args, **kwargs: P.kwargs) -> R:
        has_reconnected = False
        for wait_us in RETRY_DELAYS_US:
            began = store.real_clock.steady()
            try:
                return method(store, *args, **kwargs)
            except Overtaken:
                raise
            except (Contended, StoreUnavailable) as error:
                is_disconnected = isinstance(error, StoreUnavailable)
                waited = _was_slow(store.real_clock, began) and not isinstance(error, Deadlocked)
                caller_retries = not is_disconnected and current_timer().lock_wait_us is not None
                if waited or caller_retries or (has_reconnected and is_disconnected):
                    raise
                has_reconnected = has_reconnected or is_disconnected
            if not is_disconnected:
                pause(jitter().uniform(wait_us / 2, wait_us))
        return method(store, *args, **kwargs)

    return call_with_retries


def _was_slow(real: Clock, began: int) -> bool:
    return real.steady() - began > current_timer().left_us(SLOW_ATTEMPT_US)


def one_statement(name: str, /, **params: Any) -> BatchWork[int]:
    """Return a function that runs the named SQL statement on a batch of rows, and returns the number written."""
    return lambda tx, _selection: tx.run(name, **params)


class StoreMethods:
    """The base class of the mixins that make up a store and its read-only queries."""

    _db: DbConnection
    real_clock: Clock
    """The clock that measures waits. They take real time even if the store's own clock is a manual test clock."""
    _in_bulk_transaction = False
    """Whether the open long transaction belongs to a bulk action, and not to an application."""
    isolation = Isolation()
    """Decides whether background work skips a damaged row or raises its error. The default is to raise."""

    def _write_batch(self, name: str, work: BatchWork[R], limit: int = NO_LIMIT) -> list[R]:
        """Run background work, such as deleting old jobs, on up to `limit` rows in one write transaction.

        If a row causes an error, the other rows are processed in smaller transactions. See `Isolation.batch`.
        """
        return self.isolation.batch(name, partial(self._write_selected, work), limit)

    def _write_selected(self, work: BatchWork[R], selection: Selection) -> R:
        with self._db.write() as tx:
            return work(tx, selection)

    def _write_independent(self, name: str, pieces: Mapping[str, BatchWork[int]], limit: int) -> dict[str, int]:
        """Run several independent pieces of background work, and return the count that each one returns, by name.

        They normally run in one transaction. If one of them keeps failing, each runs in its own transaction, so that
        the others still succeed.
        """

        def separately() -> dict[str, int]:
            return {piece: sum(self._write_batch(piece, work, limit)) for piece, work in pieces.items()}

        return self.isolation.with_fallback(name, partial(self._write_together, pieces, limit), separately)

    def _write_together(self, pieces: Mapping[str, BatchWork[int]], limit: int) -> dict[str, int]:
        with self._db.write() as tx:
            return {piece: work(tx, Selection(limit)) for piece, work in pieces.items()}

    def _read_rows(self, statement: str, /, **params: Any) -> list[Row]:
        """Run one read statement in its own transaction, and return its rows."""
        with self._db.read() as tx:
            return tx.all(statement, **params)

    @retry_transient
    def _write_one(self, statement: str, /, **params: Any) -> int:
        """Run one write statement in its own transaction, and return the number of rows written."""
        with self._db.write() as tx:
            return tx.run(statement, **params)

    @retry_transient
    def _write_repeatable(self, statement: str, /, **params: Any) -> None:
        """Run one write statement that does no harm if it runs twice, in one round trip instead of three."""
        began = self.real_clock.steady()
        try:
            with self._db.single_write() as tx:
                tx.run(statement, **params)
        except OutcomeUnknown as error:
            if isinstance(error, Unconfirmed) or _was_slow(self.real_clock, began):
                raise
            self._write_one(statement, **params)

    def _relax_durability(self, tx: Tx) -> None:
        """Declare that this transaction's writes need not survive a crash.

        An engine may override this to commit faster.
        """


class Reconnecting:
    """A proxy for an object with read-only methods. A call that loses its connection is retried once on a new one."""

    def __init__(self, reads: object, real: Clock) -> None:
        self._reads = reads
        self._real = real

    def __getattr__(self, name: str) -> Any:
        return partial(retry_after_disconnect, self._real, getattr(self._reads, name))


def retry_after_disconnect(real: Clock, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Call a function that is safe to repeat, and call it once more if it quickly fails with a lost connection.

    It is also called again after a deadlock. Even a read can deadlock, with the removal of an old table partition.
    """
    began = real.steady()
    try:
        return function(*args, **kwargs)
    except Deadlocked:
        pass
    except StoreUnavailable:
        if _was_slow(real, began):
            raise
    return function(*args, **kwargs)
