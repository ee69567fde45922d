"""Read the settings of SQLAlchemy's sessions and engines that have no public API."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from sqlalchemy import Connection
    from sqlalchemy.orm import Session


def binds_of(session: Session) -> list[Any]:
    """Return the engines and connections that were passed as `Session(binds=…)`, without duplicates.

    Before SQLAlchemy 2.1, they are available only through a private attribute.
    """
    binds: dict[Any, Any] = getattr(session, "binds", None) or getattr(session, "_Session__binds", {})
    return list(dict.fromkeys(binds.values()))


def engine_isolation_level(connection: Connection) -> str | None:
    """Return the `isolation_level` that was passed to `create_engine`."""
    return getattr(connection.dialect, "_on_connect_isolation_level", None)
