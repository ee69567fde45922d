"""The protocols of a connection that runs SQL statements by name on any engine, its errors, and its SQL scripts.

A SQL script is database logic written as a generator. It yields the name and parameters of each SQL statement, and
receives the result rows through `send`. It does no I/O itself. The same code can therefore run on the store's
connection or on the application's own.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeVar

from relet.errors import Contended, StoreUnavailable, UsageError

if TYPE_CHECKING:
    from relet.store.db.cipher import Cipher

Row = tuple[Any, ...]
Params = Mapping[str, Any]

ENDED_EARLY = (
    "This call was part of a transaction that has ended early, because its connection was committed or rolled back "
    "directly. The call did nothing. Do not commit or roll back the connection yourself. Relet does that at the end of "
    "the block or the task."
)


# ── Connections and their errors ──


class Tx(Protocol):
    """An open database transaction, which runs named SQL statements with named parameters.

    In both directions, ids are 16 raw bytes, times are integers and JSON is text. Inside a statement, `relet.now_us()`,
    `relet.lease_clock()` and `relet.boot()` read the store's clocks.
    """

    cipher: Cipher | None
    """The cipher, if any, with which the methods below encrypt parameters and decrypt result rows."""

    def all(self, name: str, **params: Any) -> list[Row]:
        """Run one statement and fetch its rows."""
        ...

    def run(self, name: str, **params: Any) -> int:
        """Run one statement and return the number of rows that it wrote."""
        ...

    def many(self, name: str, rows: Sequence[Params]) -> None:
        """Run a statement once for each set of parameters in `rows`, in order, without waiting for an answer.

        PostgreSQL gets it together with the transaction's next statement, or just before the commit. Its locks are
        taken and its errors are raised only then.
        """
        ...

    def counts(self, name: str, rows: Sequence[Params]) -> list[int]:
        """Run a statement like `many`, but at once, and return the number of rows that each execution wrote.

        Some statements are written to process all of `rows` in one execution, and then only one count is returned.
        """
        ...

    def each(self, name: str, rows: Sequence[Params]) -> list[Row]:
        """Run a statement once per parameter row, in order, and return all result rows together.

        This takes one round trip if the engine supports that.
        """
        ...

    def would_block(self, name: str, **params: Any) -> bool:
        """Return whether another transaction would block the SQL statement `name`. Nothing is changed."""
        ...

    @property
    def connection(self) -> Any:
        """The driver's connection, inside this transaction."""
        ...


class DbConnection(Protocol):
    """One database connection. Every driver error becomes a StoreError that explains the effect on the data."""

    url: str
    cipher: Cipher | None
    """The cipher for stored values, or None if no encryption keys are set."""

    def write(self) -> AbstractContextManager[Tx]:
        """Open a write transaction that commits at the end of the block, or rolls back if the block raises.

        A lost connection raises StoreUnavailable before the commit was sent (nothing was written), and OutcomeUnknown
        afterwards. Retryable conflicts (busy, deadlock, serialization failure) raise `Contended`.
        """
        ...

    def read(self) -> AbstractContextManager[Tx]:
        """Open a read-only transaction whose statements all see one snapshot."""
        ...

    def single_write(self) -> AbstractContextManager[Tx]:
        """Open a context for exactly one write statement, which is committed in the same round trip."""
        ...

    def single_read(self) -> AbstractContextManager[Tx]:
        """Open a context for exactly one read statement, which takes only one round trip."""
        ...

    def long_transaction(self) -> AbstractContextManager[Tx]:
        """Open a write transaction that the caller may keep open for a long time.

        While it is open, `write`, `read` and `long_transaction` on this connection create savepoints inside it. If one
        of those blocks fails, only its savepoint is rolled back.
        """
        ...

    @property
    def in_long_transaction(self) -> bool:
        """Whether a transaction opened by `long_transaction` is in progress."""
        ...

    def take_over(self, thread: int) -> None:
        """Hand the open transaction over to `thread`, which must then end it. See `long_transaction`."""
        ...

    def time_limit(self, us: int) -> AbstractContextManager[None]:
        """Limit the total time of all reads in the block to `us`. A statement that exceeds it raises `Contended`."""
        ...

    def close(self) -> None: ...


def now_in(tx: Tx) -> int:
    """Return the store's wall-clock time, in microseconds."""
    return int(tx.all("session_now")[0][0])


class Overtaken(Contended):
    """A write conflicted with a write by another node of the cluster, and was rolled back.

    The store reacts by calling the failed method again at once. A store method must therefore contain at most one write
    transaction, and everything before that transaction must be safe to repeat.
    """


class Deadlocked(Contended):
    """The server aborted this transaction to break a deadlock.

    It checks for deadlocks only after a second of waiting.
    """


class SelfDeadlock(UsageError):
    """Raised when a thread would wait forever for a lock that it already holds.

    If Relet has combined the enqueues of several threads into one commit, only the thread that holds the lock gets this
    error, and not the others.
    """


class EventLoopDeadlock(SelfDeadlock):
    """Other code on the same event loop holds the database lock, and cannot release it while this call blocks the loop.

    A later retry can succeed.
    """


class NoFreeConnection(StoreUnavailable):
    """A call has waited in vain for one of the connections that the setting `max_connections` allows."""


class EnqueueGaveWay(BaseException):
    """Aborts an enqueue in order to break a deadlock between two threads.

    Thread A is enqueuing on the shared connection, and waits for the database's write lock. Thread B holds that lock in
    an open transaction, and waits for the shared connection. This exception is raised in thread A, which has written
    nothing yet. It never reaches user code.
    """


# ── SQL scripts ──


class SqlStep(NamedTuple):
    """A named SQL statement that a generator yields for its caller to run.

    The statement runs once for each set of parameters in `rows`, or not at all if `rows` is empty. With `fetch`, the
    caller sends all result rows back to the generator.
    """

    name: str
    rows: Sequence[Mapping[str, Any]]
    fetch: bool = False


T = TypeVar("T")
SqlScript = Generator[SqlStep, list[Row], T]


def run_script(tx: Tx, script: SqlScript[T]) -> T:
    """Execute each SQL statement that the generator yields in this transaction, and return the generator's result."""
    try:
        step = next(script)
        while True:
            step = script.send(_execute_statement(tx, step) if step.rows else [])
    except StopIteration as done:
        result: T = done.value
        return result


def _execute_statement(tx: Tx, step: SqlStep) -> list[Row]:
    if step.fetch:
        return tx.each(step.name, step.rows)
    tx.many(step.name, step.rows)
    return []
