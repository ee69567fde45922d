"""Helpers for URL paths that work wherever the site is mounted."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import quote, unquote

from starlette.requests import Request
from starlette.types import Scope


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
