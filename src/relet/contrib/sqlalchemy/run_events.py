"""Show an atomic task's transaction what happens on its engine: unlocks, conflicts, and listeners that precede the task."""

from __future__ import annotations

from typing import Any

from sqlalchemy import Connection, Engine
from sqlalchemy.engine import ExceptionContext

from relet.contrib.sqlalchemy.engines import has_driver_transaction
from relet.introspection.sqlalchemy import add_listener, has_listener
from relet.store.external_tx.application import atomic_transaction


def watch_runs(engine: Engine) -> None:
    """Listen to the engine of a `Database`. This may be repeated."""
    if engine.dialect.name != "sqlite" and not has_listener(engine, "before_cursor_execute", _on_statement):
        add_listener(engine, "handle_error", _on_error, retval=True)
        add_listener(engine, "before_cursor_execute", _on_statement, retval=True)  # Otherwise it would be wrapped.


def has_listener_run(connection: Connection) -> bool:
    """Return whether a listener of the application has prepared a transaction that has just begun.

    Most listeners of `checkout` only observe the pool, so one counts only if it has left a statement in the transaction.
    On SQLite, a listener of `begin` is the usual way to make transactions work.
    """
    return connection.dialect.name != "sqlite" and (
        _has_own(connection.dispatch.begin)
        or (_has_own(connection.engine.pool.dispatch.checkout) and has_driver_transaction(connection))
    )


def _has_own(listeners: Any) -> bool:
    return any(not getattr(each, "__module__", "").startswith(("relet.", "sqlalchemy.")) for each in listeners)


def _on_statement(
    _connection: Connection, _cursor: object, statement: object, params: object, *_details: object
) -> tuple[object, object]:
    if (transaction := atomic_transaction()) is not None:
        transaction.outermost.note_statement(statement)
    return statement, params


def _on_error(context: ExceptionContext) -> BaseException | None:
    transaction = atomic_transaction()
    if transaction is None or context.connection is not transaction.connection or context.sqlalchemy_exception is None:
        return None
    context.sqlalchemy_exception.__cause__ = context.original_exception  # SQLAlchemy sets this only if it raises it.
    return transaction.outermost.conflict_from(context.sqlalchemy_exception)
