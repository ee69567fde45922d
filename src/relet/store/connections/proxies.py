"""Unwrap database connections that a tracing library has wrapped in a proxy object."""

from __future__ import annotations

from typing import Any


def without_proxies(connection: Any) -> Any:
    """Return the object behind any proxies. OpenTelemetry, Datadog and New Relic expose it as `__wrapped__`."""
    while (wrapped := getattr(connection, "__wrapped__", None)) is not None:
        connection = wrapped
    return connection
