"""Call the application's `after_begin` listeners whenever a plain session would, because they may apply a tenant.

An atomic task's session also begins at an enqueue, and stays open when it is closed. In both cases, its next statement
would otherwise run with the tenant of an earlier moment.
"""

from __future__ import annotations

from sqlalchemy import Connection, event
from sqlalchemy.orm import Session, SessionTransaction

from relet.introspection.sqlalchemy import application_listeners


class BeginListeners:
    """The application's `after_begin` listeners on one task's session."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._listeners = application_listeners(session, "after_begin")
        self._begun: tuple[SessionTransaction, Connection] | None = None
        self._is_due = True
        """Whether a plain session would begin at its next statement."""
        if self._listeners:
            event.listen(session, "after_begin", self._on_begin)
            event.listen(session, "after_transaction_end", self._on_end)
            event.listen(session, "do_orm_execute", self.before_statement, insert=True)
            event.listen(session, "before_flush", self.before_statement, insert=True)

    def before_statement(self, *_event: object) -> None:
        """Call the listeners again if a plain session would begin now, but this one has already begun."""
        was_due, self._is_due = self._is_due, False
        if was_due and self._begun is not None:
            for listener in self._listeners:
                listener(self._session, *self._begun)

    def on_close(self) -> None:
        if self._listeners and self._session.in_transaction():
            self._session.flush()  # The pending rows belong to the present tenant.
        self._is_due = True

    def _on_begin(self, _session: Session, transaction: SessionTransaction, connection: Connection) -> None:
        if transaction.parent is None:
            self._begun = self._begun or (transaction, connection)

    def _on_end(self, _session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is None:
            self._begun = None
            self._is_due = True
