"""Keep an atomic task from succeeding after it has written through another session than its own.

Those writes cannot commit, because a retry would repeat them. The run fails even if the task has caught that refusal.
"""

from __future__ import annotations

import sys
from contextlib import closing, suppress
from typing import Any

from sqlalchemy import Connection, Engine, event
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.orm import ORMExecuteState, Session

from relet.contrib.sqlalchemy.engines import address_of, bind_for_writes, is_autocommit
from relet.errors import UsageError
from relet.introspection.sqlalchemy import add_listener, has_listener, unwatch_close, watch_close
from relet.store.external_tx.application import atomic_transaction
from relet.store.external_tx.sqlalchemy_discarded_jobs import jobs_of
from relet.store.external_tx.sqlalchemy_sessions import is_flask_session
from relet.store.external_tx.sqlalchemy_writes import (
    connection_has_written,
    has_uncommitted_rows,
    watch_engines_of,
    watch_writes,
)

_ADVICE = (
    "Use db.session, or read without a commit. If the application has a scoped session, such as Flask-SQLAlchemy's, pass "
    "that to Database(). For writes that must outlast a failure, use a second engine."
)
_REFUSED_COMMIT = (
    "An atomic task has committed another session or connection of its engine, which was rolled back instead, because a "
    f"retry would repeat its writes. {_ADVICE}"
)
_LOCKED_OUT = (
    "An atomic task has tried to write through another session or connection of its engine, but SQLite allows only the "
    "task's own. Nothing was committed. Use db.session."
)
_UNCOMMITTED_IN_FLASK = (
    "An atomic task has written through a session of Flask-SQLAlchemy that is not the task's, so those rows would be "
    "lost. Nothing was committed. Create the Database from Flask's own session: Database(app, db.session)."
)


class OtherSessions:
    """Watches the other sessions and connections that one atomic task uses."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.is_committing = False
        self.failure: UsageError | None = None
        self._flask_sessions: set[Session] = set()

    def check(self) -> None:
        """Raise UsageError if the task would succeed without some of its writes."""
        if self.failure is not None:
            raise self.failure
        if any(map(has_uncommitted_rows, self._flask_sessions)):
            raise UsageError(_UNCOMMITTED_IN_FLASK)

    def watch_flask_session(self, session: Any) -> None:
        """Watch a session that users easily take for the task's, because both are called `db.session`."""
        if session in self._flask_sessions or jobs_of(session).is_atomic or has_uncommitted_rows(session):
            return  # Rows from before the task belong to its caller, who may still commit them.
        if (bind := bind_for_writes(session)) is None or address_of(bind) != address_of(self.connection):
            return

        def on_close() -> None:
            if sys.exception() is None and has_uncommitted_rows(session):
                self.failure = UsageError(_UNCOMMITTED_IN_FLASK)

        watch_close(session, on_close)
        self._flask_sessions.add(session)

    def close(self) -> None:
        for session in self._flask_sessions:
            unwatch_close(session)


def watch_engine(engine: Engine) -> None:
    """Listen to the engine of a `Database`. This may be repeated, also while the engine is in use."""
    if not has_listener(engine, "commit", _refuse_commit):
        watch_writes(engine)
        add_listener(engine, "handle_error", _on_error)
        add_listener(engine, "commit", _refuse_commit)


def watch_flask_sessions() -> None:
    """Notice the sessions of Flask-SQLAlchemy, which may be imported later. Call this only during set-up."""
    if not event.contains(Session, "after_transaction_create", _on_transaction):
        event.listen(Session, "after_transaction_create", _on_transaction)


def _current() -> OtherSessions | None:
    return getattr(atomic_transaction(), "others", None)


def _refuse_commit(connection: Connection) -> None:
    others = _current()
    if others is None or others.is_committing or others.connection.dialect is not connection.dialect:
        return
    refusal = UsageError(_REFUSED_COMMIT)
    if not is_autocommit(connection) and (connection_has_written(connection) or _has_transaction_id(connection)):
        others.failure = refusal
    connection.connection.rollback()  # Otherwise the connection would return to the pool with its writes.
    raise refusal


def _has_transaction_id(connection: Connection) -> bool:
    """Ask PostgreSQL whether a transaction has written, which also covers functions and COPY."""
    if connection.dialect.name == "postgresql":
        # This fails only in a transaction that could not have committed anyway.
        with suppress(Exception), closing(connection.connection.cursor()) as cursor:
            cursor.execute("select 1 where txid_current_if_assigned() is not null")
            return bool(cursor.fetchall())
    return False


def _on_error(context: ExceptionContext) -> None:
    """On SQLite, another session's write does not get as far as its commit, because the task holds the only lock."""
    others = _current()
    if others is None or context.dialect is not others.connection.dialect or context.connection is others.connection:
        return
    if getattr(context.original_exception, "sqlite_errorname", "").startswith("SQLITE_BUSY"):
        others.failure = UsageError(_LOCKED_OUT)


def _on_transaction(session: Session, transaction: object) -> None:
    if not is_flask_session(session):
        return
    if not has_listener(session, "do_orm_execute", _on_flask_statement):
        watch_engines_of(session)
        # A task may start to use the session in the middle of its transaction.
        add_listener(session, "before_attach", _on_flask_use)
        add_listener(session, "do_orm_execute", _on_flask_statement)
    _on_flask_use(session, transaction)


def _on_flask_use(session: Session, _subject: object) -> None:
    if (others := _current()) is not None:
        others.watch_flask_session(session)


def _on_flask_statement(state: ORMExecuteState) -> None:
    _on_flask_use(state.session, state)
