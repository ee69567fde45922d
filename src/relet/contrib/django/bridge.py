"""An ASGI application behind a Django view, under WSGI and ASGI alike: it runs on an event loop in a thread of its own."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future
from contextvars import Context
from threading import Thread
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote

from django.core.handlers.asgi import ASGIRequest
from django.http import HttpRequest, HttpResponse, HttpResponseBase, HttpResponseRedirect, StreamingHttpResponse

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Message, Scope


class Bridge:
    """For the process that made it: its thread does not survive a fork."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        Thread(target=self._loop.run_forever, name="relet-dashboard", daemon=True).start()

    def answer(self, asgi: ASGIApp, request: HttpRequest, scope: Scope) -> HttpResponseBase:
        """The application's response. Raises what it raises."""
        exchange = Exchange(self._loop, asgi, scope, request.body)
        start = exchange.take().result()
        headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in start["headers"]]
        known = dict(headers)
        if 300 <= start["status"] < 400 and "location" in known:
            response = HttpResponseRedirect(
                known["location"], content=b"".join(exchange.chunks()), status=start["status"]
            )
        elif "content-length" in known or start["status"] in (204, 304):
            response = HttpResponse(b"".join(exchange.chunks()), status=start["status"])
        elif isinstance(request, ASGIRequest):
            response = StreamingHttpResponse(exchange.achunks(), status=start["status"])
        elif known.get("content-type", "").startswith("text/event-stream"):
            exchange.close()
            return HttpResponse(status=204)  # it would hold a thread of the server; 204 tells browsers not to reconnect
        else:
            response = StreamingHttpResponse(exchange.chunks(), status=start["status"])
        for name, value in headers:
            if name == "set-cookie":
                response.cookies.load(value)
            elif name != "connection":  # WSGI forbids it
                response[name] = value
        return response


class Exchange:
    """One request on the loop, whose response is taken message by message from another thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop, asgi: ASGIApp, scope: Scope, body: bytes) -> None:
        self._loop = loop
        self._received: asyncio.Queue[Message] = asyncio.Queue()
        self._received.put_nowait({"type": "http.request", "body": body})
        self._sent: asyncio.Queue[Message | Exception] = asyncio.Queue(1)
        # In an empty context: the request's own holds its database connections.
        self._running = Context().run(asyncio.run_coroutine_threadsafe, self._run(asgi, scope), loop)

    async def _run(self, asgi: ASGIApp, scope: Scope) -> None:
        try:
            await asgi(scope, self._received.get, self._sent.put)
        except Exception as error:  # noqa: BLE001  raised again in the thread that waits
            await self._sent.put(error)
        else:
            await self._sent.put({})

    async def _next(self) -> Message:
        message = await self._sent.get()
        if isinstance(message, Exception):
            raise message
        return message

    def take(self) -> Future[Message]:
        """The next message; an empty one when the application has returned."""
        return asyncio.run_coroutine_threadsafe(self._next(), self._loop)

    def chunks(self) -> Iterator[bytes]:
        """The body."""
        try:
            while message := self.take().result():
                yield message.get("body", b"")
        finally:
            self.close()

    async def achunks(self) -> AsyncIterator[bytes]:
        """The body, without holding a thread."""
        try:
            while message := await asyncio.wrap_future(self.take()):
                yield message.get("body", b"")
        finally:
            self.close()

    def close(self) -> None:
        """Nobody reads on."""
        self._running.cancel()


def scope_of(request: HttpRequest, rest: str) -> Scope:
    """The ASGI scope of a request whose path ends with `rest` below the mount point."""
    headers = {name.lower(): str(value) for name, value in request.headers.items() if value}  # WSGI has empty ones
    headers["host"] = request.get_host()
    return {
        "type": "http",
        "asgi": {"version": "3.0"},
        "http_version": "1.1",
        "method": request.method,
        "scheme": request.scheme,
        "root_path": request.path.removesuffix(rest).removesuffix("/"),
        "path": request.path,
        "raw_path": _raw_path(request).encode("latin-1"),
        "query_string": request.META.get("QUERY_STRING", "").encode("latin-1", "replace"),
        "headers": [(name.encode("latin-1"), value.encode("latin-1", "replace")) for name, value in headers.items()],
        "client": (request.META.get("REMOTE_ADDR", ""), 0),
    }


def _raw_path(request: HttpRequest) -> str:
    """As it was sent, where the server tells: only there does a slash in a queue's name differ from one between names."""
    if isinstance(request, ASGIRequest):
        raw = (request.scope.get("raw_path") or b"").decode("latin-1")
    else:
        raw = (request.META.get("RAW_URI") or request.META.get("REQUEST_URI", "")).partition("?")[0]
    return raw if unquote(raw) == request.path else quote(request.path)
