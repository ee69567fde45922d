"""Serves an app's dashboard on a local port, for tests with a browser."""

import asyncio
import socket
import threading
from typing import Self

import uvicorn
from starlette.applications import Starlette
from starlette.routing import Mount

from relet import App
from relet.web.pages.routes import ALL_PAGES
from relet.web.site import make_site
from tests.support.waiting import until

ROOT = "/a/b"
"""The path at which the site is mounted. It is deliberately not the root."""


def page_paths() -> dict[str, str]:
    """Return the paths of the dashboard's pages by name, except those that need a parameter."""
    return {page.name: page.path for page in ALL_PAGES if "{" not in page.path}


def live_page_paths() -> dict[str, str]:
    """Return the paths of the pages that update themselves by name, with placeholders for their parameters."""
    return {page.name: page.path for page in ALL_PAGES if page.is_live}


class ServerThread:
    """A web server that runs in a background thread."""

    def __init__(self, app: App, *, open_to_all: bool = False) -> None:
        self._site = make_site(app, open_to_all=open_to_all)
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.base = f"http://127.0.0.1:{self._socket.getsockname()[1]}{ROOT}/admin/workers"
        outer = Starlette(routes=[Mount(ROOT, self._site.asgi)])
        self._server = uvicorn.Server(uvicorn.Config(outer, log_level="warning", lifespan="off", ws="none"))
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        until(lambda: self._server.started)
        return self

    def __exit__(self, *_error: object) -> None:
        self._loop.call_soon_threadsafe(self._site.probes.drain)
        self._server.should_exit = True
        self._thread.join()
        self._site.pool.close()

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._server.serve([self._socket]))
