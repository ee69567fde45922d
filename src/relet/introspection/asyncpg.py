"""Read the address and the socket of an asyncpg connection, for which asyncpg has no public API."""

from __future__ import annotations

from typing import Any


def has_connection_address(connection: object) -> bool:
    return hasattr(connection, "_addr")


def connection_address(connection: Any) -> tuple[str, str, str, str, str]:
    """Return the host, port, database, user and options of a connection, which may come from a pool."""
    address = connection._addr
    host, port = address.rpartition("/.s.PGSQL.")[::2] if isinstance(address, str) else address[:2]
    params = connection._params
    settings: dict[str, str] = params.server_settings or {}
    return host, str(port), params.database, params.user, settings.get("options", "")


def socket_fileno(connection: Any) -> int:
    return connection._transport.get_extra_info("socket").fileno()
