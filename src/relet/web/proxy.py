"""Adapt the requests that `relet web` gets from a reverse proxy: the client's address, and the path prefix."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import Any, cast
from urllib.parse import unquote

from starlette.routing import BaseRoute, Match
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.middleware.proxy_headers import ProxyHeadersMiddleware

from relet.errors import UsageError
from relet.formats.textsafe import shown

PEER_ADDRESS = "relet.peer_address"
"""The ASGI scope key of the address that opened the connection. Unlike `client`, no header can change it."""

_ROOT_PATH = re.compile(r"(/[\w~-][\w.~-]*)*", re.ASCII)


def parse_root_path(text: str) -> str:
    """Return a path prefix in the form "/relet", or "" for none. Raises UsageError."""
    path = f"/{text.strip().strip('/')}".rstrip("/")
    if not _ROOT_PATH.fullmatch(path):
        raise UsageError(f"--root-path {shown(text)} is not a plain path. Write it like /relet, without a host.")
    return path


class ProxyMiddleware:
    """Middleware for running behind a reverse proxy.

    It records the address that really opened the connection, applies trusted `X-Forwarded-…` headers, and serves the
    site below the path prefix `root_path`.

    A request may arrive with or without that prefix. Some proxies remove it and others keep it, and health checks and
    remote workers often bypass the proxy.
    """

    def __init__(self, app: ASGIApp, routes: Sequence[BaseRoute], root_path: str) -> None:
        trusted = os.environ.get("FORWARDED_ALLOW_IPS", "127.0.0.1,::1")
        self._app = cast("ASGIApp", ProxyHeadersMiddleware(cast("Any", app), trusted))
        self._routes = routes
        self._root_path = root_path

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            scope[PEER_ADDRESS] = scope["client"][0] if scope.get("client") else ""
            if self._root_path:
                self._apply_root_path(scope)
        await self._app(scope, receive, send)

    def _apply_root_path(self, scope: Scope) -> None:
        path: str = scope["raw_path"].decode("latin-1")
        root = self._root_path
        inner_path = path.removeprefix(root) or "/"
        # Some proxies strip their prefix: with the prefix /jobs, "/jobs/1" may mean the route /1 or /jobs/1.
        # Choose /1, unless only /jobs/1 is a valid route.
        has_prefix = f"{path}/".startswith(f"{root}/") and (
            self._has_route(scope, inner_path) or not self._has_route(scope, path)
        )
        full_path = root + (inner_path if has_prefix else path)
        scope.update(root_path=root, path=unquote(full_path), raw_path=full_path.encode("latin-1"))

    def _has_route(self, scope: Scope, path: str) -> bool:
        request = {**scope, "path": path}
        return any(route.matches(request)[0] is Match.FULL for route in self._routes)
