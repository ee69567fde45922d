"""Recognize the addresses of this host, and its direct requests for `app.dashboard(open_to_local=True)`."""

from __future__ import annotations

from ipaddress import ip_address

from starlette.types import Scope

_HEADER_PREFIXES = (b"x-forwarded-", b"x-original-", b"x-envoy-", b"tailscale-")
_HEADERS = frozenset(
    {
        b"cdn-loop",
        b"cf-connecting-ip",
        b"cf-connecting-ipv6",
        b"client-ip",
        b"cloudfront-viewer-address",
        b"fastly-client-ip",
        b"fly-client-ip",
        b"forwarded",
        b"forwarded-for",
        b"true-client-ip",
        b"via",
        b"x-azure-clientip",
        b"x-client-ip",
        b"x-cluster-client-ip",
        b"x-forwarded",
        b"x-originating-ip",
        b"x-real-ip",
    }
)


def is_local(scope: Scope) -> bool:
    """Return whether a request came from a loopback address and shows no sign of a proxy.

    A proxy can hide all such signs, so a server behind a proxy should require sign-in for every request.
    """
    client = scope.get("client")
    return bool(client) and is_loopback(client[0]) and not _is_forwarded(scope)


def is_loopback(host: str) -> bool:
    """Return whether only this host can reach the address."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _is_forwarded(scope: Scope) -> bool:
    # Treat HTTP/1.0 as a sign of a proxy: nginx uses it by default, while browsers and HTTP libraries do not.
    if scope.get("http_version") == "1.0":
        return True
    names = (name.lower() for name, _ in scope["headers"])
    return any(name in _HEADERS or name.startswith(_HEADER_PREFIXES) for name in names)
