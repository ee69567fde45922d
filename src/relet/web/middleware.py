"""Middleware that checks each request's host and size, adds security headers, and compresses the dashboard."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import AbstractContextManager, nullcontext
from urllib.parse import urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.middleware.gzip import GZipMiddleware
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from relet.runtime.events import Emitter, silent
from relet.web.loopback import is_local
from relet.web.pages.page import ROOT
from relet.web.paths import encoded_path, with_mount_point
from relet.web.problem import MEDIA_TYPE, HttpProblem, too_large

ERROR_HANDLED = "relet.error_handled"
"""An ASGI scope key that is set once the request's error has been logged and a response has been sent."""

MAX_BODY_BYTES = 4 * 1024 * 1024

SECURITY_HEADERS = {
    "content-security-policy": (
        "default-src 'self'; base-uri 'none'; object-src 'none'; frame-ancestors 'none'; form-action 'self'"
    ),
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
    "referrer-policy": "same-origin",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "permissions-policy": "camera=(), geolocation=(), microphone=(), payment=(), usb=()",
}


RequestContext = Callable[[Headers], AbstractContextManager[object]]

_INVALID_HOST_CHARS = frozenset("/?#@\\")
"""Characters that are invalid in a Host header. With them, part of the header would be parsed as the request's path."""


class GuardMiddleware:
    """The outermost middleware. It rejects unknown hosts and oversized bodies, and adds security headers."""

    def __init__(
        self,
        app: ASGIApp,
        *,
        hosts: Collection[str] = (),
        hosts_only_if_local: bool = False,
        max_payload_bytes: Callable[[], int] = int,
        request_context: RequestContext = lambda _headers: nullcontext(),
        emit: Emitter = silent,
    ) -> None:
        """Wrap an ASGI application.

        `hosts` lists the names that the Host header may contain. If it is empty, all are accepted. On a loopback
        address, this check prevents DNS rebinding, in which another site points its own name at this server.

        With `hosts_only_if_local`, requests that are not local skip the check. They have to sign in anyway, so
        rebinding gains an attacker nothing.

        `request_context` returns a context manager that is entered around each request.
        """
        self._app = app
        self._emit = emit
        self._request_context = request_context
        self._hosts = frozenset(host.lower() for host in hosts)
        self._hosts_only_if_local = hosts_only_if_local
        self._max_payload_bytes = max_payload_bytes

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                _add_default_headers(MutableHeaders(scope=message))
            await send(message)

        headers = Headers(scope=scope)
        if problem := self._check_request(scope, headers):
            response = Response(problem.body(scope["path"]), problem.status, problem.headers, MEDIA_TYPE)
            await response(scope, receive, with_headers)
            return
        scope = with_mount_point(scope)
        scope = {**scope, "path": encoded_path(scope)}
        try:
            with self._request_context(headers):
                await self._app(scope, self._size_limited(scope, receive), with_headers)
        except Exception:
            if ERROR_HANDLED not in scope:
                raise  # The response has already started, so the server has to abort it.

    def _check_request(self, scope: Scope, headers: Headers) -> HttpProblem | None:
        host_header = headers.get("host", "")
        try:
            host = urlsplit(f"//{host_header}").hostname or ""
        except ValueError:
            host = None
        if host is None or not _INVALID_HOST_CHARS.isdisjoint(host_header):
            return HttpProblem("host", 400, "The Host header is not a valid host name. Nothing was done.")
        if self._hosts and host not in self._hosts and (not self._hosts_only_if_local or is_local(scope)):
            return HttpProblem(
                "host",
                421,
                f"This server does not accept the host name {host!r} while sign-in is off. Turn sign-in on. Or, to "
                f"admit everyone who uses that name as an admin, start relet web with: --allow-host {host}",
            )
        if "transfer-encoding" in headers and "content-length" in headers:
            return HttpProblem(
                "length",
                400,
                "The request has both Content-Length and Transfer-Encoding, so a proxy and this server might disagree "
                "on where it ends. Send only one of them. Nothing was done.",
                headers={"connection": "close"},
            )
        length = headers.get("content-length", "0")
        return self._too_large(scope) if not length.isdecimal() or int(length) > self._max_bytes else None

    @property
    def _max_bytes(self) -> int:
        """The size limit of a body. It leaves room for the largest payload, with whitespace and other fields."""
        return max(MAX_BODY_BYTES, 2 * self._max_payload_bytes())

    def _size_limited(self, scope: Scope, receive: Receive) -> Receive:
        """Wrap `receive` so that it enforces the body size limit, regardless of the declared Content-Length."""
        remaining_bytes = self._max_bytes

        async def limited() -> Message:
            nonlocal remaining_bytes
            message = await receive()
            remaining_bytes -= len(message.get("body", b""))
            if remaining_bytes < 0:
                raise self._too_large(scope)
            return message

        return limited

    def _too_large(self, scope: Scope) -> HttpProblem:
        """Log a request whose body is too large, and return the error to send.

        It is logged because it may be an incoming webhook event that the sender will not deliver again.
        """
        self._emit("web.too_large", method=scope["method"], path=scope["path"], limit=f"{self._max_bytes:,}")
        return too_large(self._max_bytes)


def _add_default_headers(headers: MutableHeaders) -> None:
    for name, value in SECURITY_HEADERS.items():
        headers.setdefault(name, value)
    headers.setdefault("cache-control", "no-store")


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
