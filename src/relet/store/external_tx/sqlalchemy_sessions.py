"""Tell the kinds of SQLAlchemy session apart."""

from __future__ import annotations

import sys
from typing import Any

from sqlalchemy.orm import Session

from relet.store.external_tx.transactions import kind_of


def blocking(source: Any) -> Any:
    """Return the blocking session, connection or engine behind one that may be scoped or async."""
    if isinstance(source, Session):
        return source
    if hasattr(source, "session_factory"):
        source = source()
    proxied = (getattr(source, name, None) for name in ("sync_session", "sync_connection", "sync_engine"))
    return next(filter(None, proxied), source)


def is_async(tx: object) -> bool:
    return kind_of(tx) in ("sqlalchemy async", "sqlalchemy scoped")


def flask_session_class() -> type[Session] | None:
    """Return the base class of Flask-SQLAlchemy's sessions, if the application has imported that library."""
    return getattr(sys.modules.get("flask_sqlalchemy.session"), "Session", None)


def is_flask_session(session: Session) -> bool:
    return isinstance(session, flask_session_class() or ())
