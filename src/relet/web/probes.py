"""Liveness, readiness and startup probes for orchestrators and load balancers."""

from __future__ import annotations

import asyncio
import signal

import msgspec
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from relet.runtime.clock import SECOND
from relet.web.request_pool import RequestPool

READY_WITHIN_US = 2 * SECOND


class Probes:
    """Serves `/livez`, `/readyz` and `/startupz`. They need no sign-in and reveal nothing but the server's status."""

    def __init__(self, pool: RequestPool) -> None:
        self._pool = pool
        self._started = False
        self.drained = asyncio.Event()
        """Set when the server is about to stop, so that open streams can end at once."""

    def drain(self) -> None:
        """Mark the server as stopping, which fails the readiness probe."""
        self.drained.set()

    def serve(self) -> None:
        """Mark the server as serving, on startup or after a restart."""
        self.drained.clear()

    @property
    def stopping(self) -> bool:
        """Return whether the server is about to stop.

        If this site is mounted in another ASGI application, it gets no shutdown event. So this also checks whether the
        uvicorn server that hosts that application is exiting.
        """
        return self.drained.is_set() or _uvicorn_is_exiting()

    def routes(self) -> list[Route]:
        return [
            Route("/livez", self.live, name="livez"),
            Route("/readyz", self.ready, name="readyz"),
            Route("/startupz", self.started, name="startupz"),
        ]

    async def live(self, _request: Request) -> Response:
        """Report that the event loop is running."""
        return _probe_response(True, "alive")

    async def ready(self, _request: Request) -> Response:
        """Report whether the store responds, its schema is compatible, and the server is not stopping."""
        if self.stopping:
            return _probe_response(False, "stopping")
        return await self._check_store()

    async def started(self, _request: Request) -> Response:
        """Report whether the server has been ready at least once."""
        return _probe_response(True, "started") if self._started else await self._check_store()

    async def _check_store(self) -> Response:
        try:
            await self._pool.run(lambda store: store.now(), READY_WITHIN_US)
        except Exception as error:  # noqa: BLE001  any error means that the server is not ready
            # Probes are public, so the error's message is left out.
            return _probe_response(False, f"not ready: {type(error).__name__}")
        self._started = True
        return _probe_response(True, "ready")


def _uvicorn_is_exiting() -> bool:
    """Return whether the uvicorn server that hosts this application is shutting down.

    The server object is found through its SIGTERM handler, which is a bound method.
    """
    server = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
    return getattr(server, "should_exit", False) is True


def _probe_response(ok: bool, why: str) -> Response:
    return Response(msgspec.json.encode({"ok": ok, "why": why}), 200 if ok else 503, media_type="application/json")
