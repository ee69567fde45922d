"""Find out how a request has reached the site: where the site is mounted, and whether a proxy has forwarded it.

The path helpers work wherever the site is mounted. A request that a proxy or a tunnel has forwarded is distinguished
from a direct request from this host.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address
from urllib.parse import quote, unquote

from starlette.requests import Request
from starlette.types import Scope

# ── Paths under the mount point ──


def cookie_path(request: Request) -> str:
    """Return the path for our cookies, which limits them to this site and hides them from the rest of the host."""
    return request.scope.get("root_path", "") or "/"


def with_mount_point(scope: Scope) -> Scope:
    """Restore `path` and `root_path` in a scope that comes from Litestar.

    Litestar removes the mount point from `path`, appends a slash and sets no `root_path`. Only `raw_path` still has the
    full path.
    """
    if "litestar_app" not in scope or not scope.get("raw_path"):
        return scope
    raw: bytes = scope["raw_path"].partition(b"?")[0]
    full_path = unquote(raw.decode("latin-1"))
    root = full_path.rstrip("/").removesuffix(scope["path"].strip("/")).rstrip("/")
    return {**scope, "path": full_path, "raw_path": raw, "root_path": root}


def encoded_path(scope: Scope) -> str:
    """Return the request path with each segment percent-encoded.

    A name in the path may contain a slash, which must stay encoded so that routing does not split the name. The prefix
    at which this site is mounted stays decoded, because the host application has already matched it in that form.
    """
    path: str = scope["path"]
    root: str = scope.get("root_path", "")
    root = root if path.startswith(root) else ""
    raw: bytes = scope.get("raw_path") or quote(path).encode()
    parts = raw.decode("latin-1").split("/")[root.count("/") + 1 :]
    return root + "".join(f"/{quote(unquote(part), safe='')}" for part in parts) or "/"


def decode_path_params(path_params: Mapping[str, str]) -> dict[str, str]:
    """Return the path parameters with their percent-encoding removed."""
    return {name: unquote(value) for name, value in path_params.items()}


# ── Direct and forwarded requests ──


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
