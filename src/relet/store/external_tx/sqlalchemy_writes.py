"""Tell whether the open transaction of a SQLAlchemy session or connection has written anything.

This goes by the kind of each statement, so it misses a `select` that calls a function which writes.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Connection, Engine, TextClause, event, text
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.orm import Session, SessionTransaction

_OWN = "relet_own"
"""The execution option that marks Relet's own statements."""
_WRITES = "relet_writes"
"""The attribute of a connection that holds its `_Writes`."""
_BASELINES = "relet_baselines"
"""The attribute of a session that maps its connections to the number of writes from before its transaction."""
_WRITING_SQL = re.compile(
    r"(?:\s|--[^\n]*|/\*.*?\*/)*+(?:insert|update|delete|merge|replace|call|create|alter|drop|truncate)\b",
    re.IGNORECASE | re.DOTALL,
)


@dataclass
class _Writes:
    by_application: int = 0
    by_relet: int = 0
    has_last_statement_failed: bool = False


def watch_writes() -> None:
    """Listen to all engines and sessions. This may be repeated."""
    if not event.contains(Engine, "begin", _on_begin):
        event.listen(Engine, "begin", _on_begin)
        event.listen(Engine, "after_cursor_execute", _on_statement)
        event.listen(Engine, "handle_error", _on_error)
        event.listen(Session, "after_begin", _on_session_begin)
        event.listen(Session, "after_transaction_end", _on_session_end)


def own_statement(sql: str) -> TextClause:
    """Return a statement that does not count as a write of the application."""
    return text(sql).execution_options(**{_OWN: True})


def connection_has_written(connection: Connection) -> bool:
    """Return whether the connection's transaction has written rows or jobs."""
    writes = _writes_of(connection)
    return bool(writes.by_application or writes.by_relet)


def has_uncommitted_rows(session: Session) -> bool:
    """Return whether a rollback would discard rows of the application, whether or not they are flushed."""
    baselines: dict[Connection, int] = vars(session).get(_BASELINES, {})
    if any(_writes_of(connection).by_application > before for connection, before in baselines.items()):
        return True
    return bool(session.new or session.deleted) or any(map(session.is_modified, session.dirty))


def has_last_statement_failed(session: Session) -> bool:
    """Return whether the session's last statement has failed, after which PostgreSQL accepts only a rollback."""
    return any(_writes_of(connection).has_last_statement_failed for connection in vars(session).get(_BASELINES, ()))


def _writes_of(connection: Connection) -> _Writes:
    return vars(connection).setdefault(_WRITES, _Writes())


def _on_begin(connection: Connection) -> None:
    vars(connection).pop(_WRITES, None)


def _on_statement(
    connection: Connection, _cursor: object, sql: str, _params: object, context: Any, _many: bool
) -> None:
    writes = _writes_of(connection)
    writes.has_last_statement_failed = False
    if context is None or not (context.is_crud or _WRITING_SQL.match(sql)):
        return
    if context.execution_options.get(_OWN):
        writes.by_relet += 1
    else:
        writes.by_application += 1


def _on_error(context: ExceptionContext) -> None:
    if context.connection is not None:
        _writes_of(context.connection).has_last_statement_failed = True


def _on_session_begin(session: Session, _transaction: SessionTransaction, connection: Connection) -> None:
    vars(session).setdefault(_BASELINES, {}).setdefault(connection, _writes_of(connection).by_application)


def _on_session_end(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        vars(session).pop(_BASELINES, None)
