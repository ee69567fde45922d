"""The protocols of a database connection that runs named SQL statements.

Code above them is the same for all engines.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Protocol

from relet.errors import Contended, UsageError

if TYPE_CHECKING:
    from relet.store.db.cipher import Cipher

Row = tuple[Any, ...]
Params = Mapping[str, Any]

ENDED_EARLY = (
    "This call was part of a transaction that has ended early, because its connection was committed or rolled back "
    "directly. The call did nothing. Do not commit or roll back the connection yourself. Relet does that at the end of "
    "the block or the task."
)


class Tx(Protocol):
    """An open database transaction, which runs named SQL statements with named parameters.

    In both directions, ids are 16 raw bytes, times are integers and JSON is text. Inside a statement, `relet.now_us()`,
    `relet.lease_clock()` and `relet.boot()` read the store's clocks.
    """

    cipher: Cipher | None
    """The connection's cipher. It encrypts the parameters and decrypts the rows of `all`, `run`, `many` and `each`."""

    def all(self, name: str, **params: Any) -> list[Row]:
        """Run one statement and fetch its rows."""
        ...

    def run(self, name: str, **params: Any) -> int:
        """Run one statement and return the number of rows that it wrote."""
        ...

    def many(self, name: str, rows: Sequence[Params]) -> list[int]:
        """Run a statement once per parameter row, in order, and return the row count of each run.

        This takes one round trip if the engine supports that. A statement that takes all rows at once has one count.
        """
        ...

    def each(self, name: str, rows: Sequence[Params]) -> list[Row]:
        """Run a statement once per parameter row, in order, and return all result rows together.

        This takes one round trip if the engine supports that.
        """
        ...

    @property
    def connection(self) -> Any:
        """The driver's connection, inside this transaction."""
        ...


class DbConnection(Protocol):
    """One database connection.

    Driver errors are always translated into a StoreError that explains the effect on the data.
    """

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

    def single_read(self) -> AbstractContextManager[Tx]:
        """Open a context for exactly one read statement, which takes only one round trip."""
        ...

    def long_transaction(self) -> AbstractContextManager[Tx]:
        """Open a write transaction that the caller may keep open for a long time.

        Until it ends, each `write`, `read` and further `long_transaction` on this connection is a savepoint in it,
        which is rolled back alone if it fails.
        """
        ...

    @property
    def in_long_transaction(self) -> bool:
        """Whether a transaction opened by `long_transaction` is in progress."""
        ...

    def take_over(self, thread: int) -> None:
        """Record which thread will end the open long transaction."""
        ...

    def time_limit(self, us: int) -> AbstractContextManager[None]:
        """Limit the total time of all reads in the block to `us`.

        A statement that exceeds it is aborted with `Contended`.
        """
        ...

    def close(self) -> None:
        """Close the connection."""
        ...


def now_in(tx: Tx) -> int:
    """Return the store's wall-clock time, in microseconds."""
    return int(tx.all("session_now")[0][0])


class Overtaken(Contended):
    """Another node of the cluster wrote first.

    The store immediately reruns the method that contains the write block. A method must therefore have at most one
    write block, and do nothing before it that is unsafe to repeat.
    """


class Deadlocked(Contended):
    """The server aborted this transaction to break a deadlock.

    It checks for deadlocks only after a second of waiting.
    """


class SelfDeadlock(UsageError):
    """The caller would wait forever for a lock that it holds itself.

    Other callers whose jobs were part of the same group commit do not get this error.
    """


class EventLoopDeadlock(SelfDeadlock):
    """Other code on the same event loop holds the database lock, and cannot release it while this call blocks the loop.

    A later retry can succeed.
    """


class EnqueueGaveWay(BaseException):
    """Aborts an enqueue that is waiting for the write lock, to break a deadlock.

    The transaction that holds the lock is itself waiting for this enqueue. Nothing has been written. This exception is
    internal and never reaches user code.
    """
