"""Test the web application when mounted in another ASGI application that does not forward lifespan events."""

import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
from starlette.testclient import TestClient

from relet import App
from tests.support import warm
from tests.web.conftest import ROOT

SERVER = """
import socket, sys
import uvicorn
from starlette.applications import Starlette
from starlette.routing import Mount
from relet import App

app = App(sys.argv[1])
site = Starlette(routes=[Mount("/in", app.dashboard(open_to_all=True))])
listening = socket.create_server(("127.0.0.1", 0))
print(listening.getsockname()[1], flush=True)
uvicorn.Server(uvicorn.Config(site, log_level="warning")).run([listening])
"""


@pytest.mark.slow
def test_server_that_embeds_the_dashboard_shuts_down_promptly_while_an_event_stream_is_open(tmp_path: Path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    App(url).open().close()
    with warm.Popen([sys.executable, "-c", SERVER, url], stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        with closing(HTTPConnection("127.0.0.1", int(process.stdout.readline()), timeout=100)) as browser:
            browser.request("GET", "/in/admin/workers/events?at=/admin/workers")
            with browser.getresponse() as answer:
                assert (answer.status, answer.readline()) == (200, b"retry: 300\n")
                process.terminate()
                try:
                    process.wait(45)  # Without the shutdown, the stream would stay open for a minute.
                finally:
                    process.kill()


def test_web_app_can_be_started_again_after_it_was_shut_down(app: App):
    site = app.dashboard(open_to_all=True)
    for _ in range(2):
        with TestClient(site, base_url=ROOT) as client:
            assert client.get("/readyz").status_code == 200
            assert client.get("/api/v1/queues").status_code == 200
