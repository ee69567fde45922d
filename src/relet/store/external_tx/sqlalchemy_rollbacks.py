"""In tests, remove enqueued jobs again when the SQLAlchemy transaction that they were enqueued in rolls back.

A test's store is separate from the application's database, so this module follows SQLAlchemy's events.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import Connection, event
from sqlalchemy.orm import Session, SessionTransaction

from relet.introspection.sqlalchemy import autobegin
from relet.store.external_tx.rollbacks import Undo
from relet.store.external_tx.sqlalchemy_sessions import blocking

_ATTRIBUTE = "relet_rollbacks"


def when_rolled_back(tx: Any, undo: Undo) -> None:
    """Call `undo` unless the current transaction of this session or connection commits. It may be scoped or async."""
    target = blocking(tx)
    if not target.in_transaction():  # A real enqueue would begin it too.
        autobegin(target) if isinstance(target, Session) else target.begin()
    if not hasattr(target, _ATTRIBUTE):
        setattr(
            target, _ATTRIBUTE, _watch_session(target) if isinstance(target, Session) else _watch_connection(target)
        )
    getattr(target, _ATTRIBUTE).add(undo)


class _Writes:
    """The uncommitted writes of one session or connection. The methods ignore the arguments of SQLAlchemy's events."""

    def __init__(self) -> None:
        self._undos: list[Undo] = []
        self._savepoints: list[int] = []
        """The number of writes before each open savepoint. Savepoints from before the first write may be missing."""

    def add(self, undo: Undo) -> None:
        self._undos.append(undo)

    def savepoint(self, *_: object) -> None:
        self._savepoints.append(len(self._undos))

    def release_savepoint(self, *_: object) -> None:
        del self._savepoints[-1:]

    def rollback_savepoint(self, *_: object) -> None:
        kept = self._savepoints.pop() if self._savepoints else 0
        while len(self._undos) > kept:
            self._undos.pop()()

    def commit(self, *_: object) -> None:
        self._savepoints.clear()
        self._undos.clear()

    def rollback(self, *_: object) -> None:
        self._savepoints.clear()
        self.rollback_savepoint()


def _watch_connection(connection: Connection) -> _Writes:
    writes = _Writes()
    for name in ("savepoint", "release_savepoint", "rollback_savepoint", "commit", "rollback"):
        event.listen(connection, name, getattr(writes, name))
    return writes


def _watch_session(session: Session) -> _Writes:
    writes = _Writes()
    committed: SessionTransaction | None = None

    def on_begin(_session: Session, transaction: SessionTransaction) -> None:
        if transaction.nested:
            writes.savepoint()

    def on_commit(session: Session) -> None:
        nonlocal committed
        committed = session.get_nested_transaction() or session.get_transaction()

    # Closing a session rolls back too, and only this event reports that.
    def on_end(_session: Session, transaction: SessionTransaction) -> None:
        if transaction.nested:
            (writes.release_savepoint if transaction is committed else writes.rollback_savepoint)()
        elif transaction.parent is None:
            (writes.commit if transaction is committed else writes.rollback)()

    event.listen(session, "after_transaction_create", on_begin)
    event.listen(session, "after_commit", on_commit)
    event.listen(session, "after_transaction_end", on_end)
    return writes
