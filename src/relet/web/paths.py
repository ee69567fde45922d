"""Addresses of the site, wherever it is mounted."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import quote, unquote

from starlette.requests import Request
from starlette.types import Scope


def cookie_path(request: Request) -> str:
    """Where our cookies hold: below the root of the site, and nowhere else on the host."""
    return request.scope.get("root_path", "") or "/"


def with_mount_point(scope: Scope) -> Scope:
    """Litestar takes the mount point out of `path`, adds a slash, and gives no `root_path`; `raw_path` still has it all."""
    if "litestar_app" not in scope or not scope.get("raw_path"):
        return scope
    raw: bytes = scope["raw_path"].partition(b"?")[0]
    whole = unquote(raw.decode("latin-1"))
    root = whole.rstrip("/").removesuffix(scope["path"].strip("/")).rstrip("/")
    return {**scope, "path": whole, "raw_path": raw, "root_path": root}


def sent_path(scope: Scope) -> str:
    """The path of a request with its names encoded, as it was sent: a slash within a name is none between names. What an
    application around us has taken of it stays as that has read it."""
    path: str = scope["path"]
    root: str = scope.get("root_path", "")
    root = root if path.startswith(root) else ""
    raw: bytes = scope.get("raw_path") or quote(path).encode()
    parts = raw.decode("latin-1").split("/")[root.count("/") + 1 :]
    return root + "".join(f"/{quote(unquote(part), safe='')}" for part in parts) or "/"


def places_of(found: Mapping[str, str]) -> dict[str, str]:
    """The names in a path, decoded."""
    return {place: unquote(name) for place, name in found.items()}
