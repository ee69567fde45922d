"""Reach the `sqlite3` connection that aiosqlite wraps."""

from __future__ import annotations


def unwrap_aiosqlite(connection: object) -> object:
    """Return the `sqlite3` connection inside an aiosqlite connection. Any other value is returned as it is."""
    return getattr(connection, "_conn", connection)
