"""The transaction of one call of an atomic task. With an async driver, all methods run in SQLAlchemy's greenlet."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from typing import Any

from sqlalchemy import Transaction, event, exc
from sqlalchemy.orm import Session, SessionTransaction

from relet.app.binding import BoundTransaction
from relet.contrib.sqlalchemy.engines import await_in_greenlet, in_greenlet, sql_on
from relet.contrib.sqlalchemy.other_sessions import OtherSessions
from relet.contrib.sqlalchemy.scoped import TaskRegistry, TaskScopes
from relet.introspection.sqlalchemy import expire_pool
from relet.store.external_tx.application import ApplicationDatabase, AtomicTransaction, Sql, atomic_transaction
from relet.store.external_tx.sqlalchemy_discarded_jobs import jobs_of
from relet.store.external_tx.sqlalchemy_sessions import blocking, is_autobegun
from relet.store.external_tx.sqlalchemy_writes import has_uncommitted_rows
from relet.store.external_tx.transactions import await_despite_cancellation


class TaskTransaction(AtomicTransaction):
    """A transaction or savepoint with a session of its own."""

    def __init__(
        self,
        database: ApplicationDatabase,
        transaction: Transaction,
        session: Any,
        registry: TaskRegistry | None,
        cleanup: ExitStack,
    ) -> None:
        connection = transaction.connection
        super().__init__(database, sql_on(connection))
        self.connection = connection
        self.session = session
        self.is_nested = transaction is not connection.get_transaction()
        self.scopes = registry and TaskScopes(registry, session)
        # A calling task must fail too, even if it catches this one's error.
        callers = getattr(atomic_transaction(), "others", None) if self.is_nested else None
        self.others: OtherSessions = callers or cleanup.enter_context(closing(OtherSessions(connection)))
        self.binding = BoundTransaction(session)
        self._transaction = transaction
        self._blocking_session: Session = blocking(session)
        self._cleanup = cleanup
        event.listen(self._blocking_session, "before_commit", self._bind_connection)
        event.listen(self._blocking_session, "after_transaction_end", self._bind_session)

    def _bind_connection(self, _session: Session) -> None:
        """Let a listener of `after_commit` enqueue, although the session then takes no statements."""
        self.binding.tx = self.connection

    def _bind_session(self, _session: Session, ended: SessionTransaction) -> None:
        if ended.nested or ended.parent is None:
            self.binding.tx = self.session

    def driver_connection(self) -> Any:
        return self.connection.connection.driver_connection

    def discard_connections(self) -> None:
        expire_pool(self.connection)

    def flush(self) -> None:
        # Listeners may need the scope, such as Flask's application context, that the task has just left.
        if self.scopes is None or self._blocking_session.in_transaction():
            self._blocking_session.commit()
        self.others.check()
        if self.scopes is not None:
            self.scopes.check()
        jobs_of(self._blocking_session).warn_of_dropped()

    def commit(self, confirm: Callable[[], None]) -> None:
        def commit() -> None:
            self.others.is_committing = not self.is_nested
            self._transaction.commit()
            self.is_committed = True
            confirm()

        if self.database.is_async:
            await_in_greenlet(await_despite_cancellation(in_greenlet(commit)))
        else:
            commit()

    def close(self) -> None:
        with suppress(exc.SQLAlchemyError):  # The database rolls back a lost connection by itself.
            self._cleanup.close()


class CallersTransaction(AtomicTransaction):
    """A direct call that shares its caller's scoped session, as a plain function would.

    A second session would not see the caller's rows, and would leave the caller's objects outdated. The call commits or
    rolls back at its end, unless the caller has uncommitted writes or an open `begin()` block.
    """

    def __init__(self, database: ApplicationDatabase, sql: Sql, session: Any) -> None:
        super().__init__(database, sql)
        outer = atomic_transaction()
        self.session = session
        self.connection = outer and outer.connection
        self.scopes = getattr(outer, "scopes", None)
        self.others = getattr(outer, "others", None)
        self.binding = None if outer else BoundTransaction(session)
        self._session: Session = blocking(session)
        has_work = has_uncommitted_rows(self._session) or jobs_of(self._session).enqueues
        self.is_nested = bool(has_work) or (self._session.in_transaction() and not is_autobegun(self._session))
        self._callers = self._session.get_transaction() if self.is_nested else None

    def flush(self) -> None:
        self._session.flush()

    def commit(self, confirm: Callable[[], None]) -> None:
        if self._session.get_transaction() is not self._callers:
            self._session.commit()
        self.is_committed = True
        confirm()

    def close(self) -> None:
        if not self.is_committed and self._session.get_transaction() is not self._callers:
            self._session.rollback()
