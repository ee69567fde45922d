"""Tell the kinds of SQLAlchemy session apart."""

from __future__ import annotations

import sys
from typing import Any

from sqlalchemy.orm import Session, SessionTransactionOrigin

from relet.store.external_tx.transactions import kind_of


def blocking(source: Any) -> Any:
    """Return the blocking session, connection or engine behind one that may be scoped or async."""
    if hasattr(source, "session_factory"):
        source = source()
    proxied = (getattr(source, name, None) for name in ("sync_session", "sync_connection", "sync_engine"))
    return next(filter(None, proxied), source)


def is_async(tx: object) -> bool:
    return kind_of(tx) in ("sqlalchemy async", "sqlalchemy scoped")


def is_autobegun(session: Session) -> bool:
    """Return whether the session is in a transaction that no `begin()` or `begin_nested()` has asked for."""
    transaction = session.get_nested_transaction() or session.get_transaction()
    return transaction is not None and transaction.origin is SessionTransactionOrigin.AUTOBEGIN


def flask_session_class() -> type[Session] | None:
    """Return the base class of Flask-SQLAlchemy's sessions, if the application has imported that library."""
    return getattr(sys.modules.get("flask_sqlalchemy.session"), "Session", None)


def is_flask_session(session: Session) -> bool:
    return isinstance(session, flask_session_class() or ())
