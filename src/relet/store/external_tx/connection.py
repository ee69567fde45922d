"""The interface that Relet needs from a caller's own database connection. Each driver or ORM has an adapter."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Literal, Protocol

from relet.store.db.db_connection import Params
from relet.store.external_tx.identity import Endpoint

Engine = Literal["sqlite", "postgres"]

NO_TRANSACTION_ADVICE = "Begin a transaction, or omit tx to commit the job on its own."
OUTBOX_ADVICE = (
    "With Django or SQLAlchemy, an outbox lets jobs and events, but not schedules, join a transaction of any database. "
    "See the guide on transactions."
)

SAVEPOINT = "savepoint relet_enqueue"
ROLL_BACK = "rollback to savepoint relet_enqueue"
RELEASE = "release savepoint relet_enqueue"


class AfterCommit(Protocol):
    """Runs a statement on the caller's connection after its transaction has committed, and ignores any failure."""

    def __call__(self, sql: str, params: Params, /) -> None: ...


class ExternalConnection(Protocol):
    """An adapter for the caller's blocking database connection. The driver's or ORM's errors pass through unchanged."""

    @property
    def engine(self) -> Engine:
        """The database engine that the connection is connected to."""
        ...

    @property
    def endpoint(self) -> Endpoint:
        """The address of a connection to PostgreSQL."""
        ...

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is already open."""
        ...

    @property
    def after_commit(self) -> AfterCommit | None:
        """A function that schedules a SQL statement to run after the caller's commit.

        None if the database library offers no hook for commits.
        """
        ...

    def require_transaction(self) -> None:
        """Raise UsageError unless writes will be part of the caller's transaction.

        If the database driver or ORM would begin a transaction implicitly, begin it now.
        """
        ...

    def execute(self, sql: str, params: Params) -> Iterable[Iterable[Any]]:
        """Run one statement with `:name` parameters, and return its rows, if any."""
        ...

    def execute_each(self, sql: str, rows: Sequence[Params]) -> None:
        """Run one statement for each row of parameters."""
        ...


class AsyncExternalConnection(Protocol):
    """An adapter for the caller's async database connection. The driver's or ORM's errors pass through unchanged."""

    @property
    def engine(self) -> Engine:
        """The database engine that the connection is connected to."""
        ...

    @property
    def endpoint(self) -> Endpoint:
        """The address of a connection to PostgreSQL."""
        ...

    def require_transaction(self) -> None:
        """Raise UsageError unless writes will be part of the caller's transaction."""
        ...

    async def execute(self, sql: str, params: Params) -> Iterable[Iterable[Any]]:
        """Run one statement with `:name` parameters, and return its rows, if any."""
        ...

    async def execute_each(self, sql: str, rows: Sequence[Params]) -> None:
        """Run one statement for each row of parameters."""
        ...
