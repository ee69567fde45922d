"""Compress the dashboard's pages, style sheets and scripts."""

from __future__ import annotations

from starlette.datastructures import Headers
from starlette.middleware.gzip import GZipMiddleware
from starlette.types import ASGIApp, Receive, Scope, Send

from relet.web.pages.page import ROOT


class CompressMiddleware:
    """Middleware that compresses dashboard responses with gzip.

    Responses to cross-site requests stay uncompressed, to prevent the BREACH attack. A page contains both the CSRF
    token and text from its URL. Another site could vary that text and work out the token from the compressed length.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._plain = app
        self._compressed = GZipMiddleware(app, compresslevel=4)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        is_dashboard = scope["type"] == "http" and ROOT in scope["path"]
        may_compress = is_dashboard and Headers(scope=scope).get("sec-fetch-site", "none") in ("none", "same-origin")
        await (self._compressed if may_compress else self._plain)(scope, receive, send)
