"""Recognize the addresses and the requests of this host."""

from __future__ import annotations

from ipaddress import ip_address

from starlette.types import Scope


def is_local(scope: Scope) -> bool:
    """Return whether a request came from a loopback address, and does not state that it was forwarded."""
    client = scope.get("client")
    is_forwarded = any(name in (b"forwarded", b"x-forwarded-for") for name, _ in scope["headers"])
    return bool(client) and is_loopback(client[0]) and not is_forwarded


def is_loopback(host: str) -> bool:
    """Return whether only this host can reach the address."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
