"""Save an atomic run on PostgreSQL the two round trips of its session's first savepoint.

That savepoint would protect only the receipt, so it is not sent. To return to it, the run rolls its whole transaction back,
and takes the receipt again. If another run has taken it in between, this one cannot sign, and so cannot commit.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from sqlalchemy import Connection, Engine

from relet.introspection.sqlalchemy import translated_errors, wrap_dialect_method
from relet.store.external_tx.application import AtomicTransaction
from relet.store.external_tx.run_session import limited_wait

_ATTRIBUTE = "relet_first_savepoint"
"""The attribute of a connection that holds its `FirstSavepoint`. A context variable would miss a task's other threads."""


class FirstSavepoint:
    """The first savepoint of one run's transaction, as long as nothing but the receipt has preceded it."""

    def __init__(self, transaction: AtomicTransaction, take_receipt_again: Callable[[], None]) -> None:
        self.name: str | None = None
        """SQLAlchemy's name for the savepoint, once the session has asked for it."""
        self.transaction = transaction
        self._take_receipt_again = take_receipt_again
        vars(transaction.connection)[_ATTRIBUTE] = self

    def release(self) -> None:
        if self.transaction.may_be_aborted:
            self.transaction.may_be_aborted = False
            self.transaction.sql.rows("select 1")  # In an aborted transaction, this fails as the release would.

    def roll_back(self) -> None:
        transaction = self.transaction
        transaction.may_be_aborted = False
        if transaction.is_over:
            return  # The whole transaction is about to be rolled back.
        # The driver begins the next transaction as it began this one. After an error, ROLLBACK AND CHAIN would lose the
        # isolation level.
        with translated_errors(transaction.connection), limited_wait(transaction.driver_connection()):
            transaction.connection.connection.rollback()
        self._take_receipt_again()


def note_statement(connection: Connection) -> None:
    """Make the first savepoint a real one, if the statement that is about to be sent precedes it."""
    if (first := _first_of(connection)) is not None:
        first.transaction.may_be_aborted = False
        if first.name is None:
            forget(connection)


def note_error(connection: Connection) -> None:
    if (first := _first_of(connection)) is not None:
        first.transaction.may_be_aborted = True


def forget(connection: Connection) -> None:
    vars(connection).pop(_ATTRIBUTE, None)


def _first_of(connection: Connection) -> FirstSavepoint | None:
    return vars(connection).get(_ATTRIBUTE)


def intercept_savepoints(engine: Engine) -> None:
    """Let this engine's connections have a `FirstSavepoint`. This may be repeated."""
    if engine.dialect.name != "postgresql" or "do_savepoint" in vars(engine.dialect):
        return
    wrap_dialect_method(engine, "do_release_savepoint", partial(_end, FirstSavepoint.release))
    wrap_dialect_method(engine, "do_rollback_to_savepoint", partial(_end, FirstSavepoint.roll_back))
    wrap_dialect_method(engine, "do_savepoint", _begin)


def _begin(send: Callable[[Connection, str], None], connection: Connection, name: str) -> None:
    if (first := _first_of(connection)) is not None and first.name is None:
        first.name = name
    else:
        send(connection, name)


def _end(
    instead: Callable[[FirstSavepoint], None],
    send: Callable[[Connection, str], None],
    connection: Connection,
    name: str,
) -> None:
    if (first := _first_of(connection)) is not None and first.name == name:
        forget(connection)
        instead(first)
    else:
        send(connection, name)
