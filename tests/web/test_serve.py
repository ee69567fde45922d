"""Test the real web server: the initial sign-in link, stalled clients and shutdown."""

import socket
import subprocess
import sys
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread

import httpx2
import pytest
import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol

from relet import App
from relet.web import serve
from relet.web.site import make_site
from relet.work.system.server_socket import UNREAD_TIMEOUT_MS, listen
from tests.support import warm
from tests.support.waiting import until


@pytest.mark.slow
def test_link_printed_at_server_startup_signs_the_user_in_as_an_admin(tmp_path: Path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    App(url).open().close()
    command = [sys.executable, "-m", "relet", "web", "--url", url, "--auth", "on", "--port", "0"]
    with warm.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, cwd=tmp_path) as server:
        try:
            assert server.stdout is not None
            link = httpx2.URL(next(line for line in server.stdout if "/sign-in/link" in line).split()[-1])
            with httpx2.Client() as browser:
                assert browser.post(link, data={"code": link.params["code"]}).status_code == 405, (
                    "the link only shows a page"
                )
                assert browser.post(link.join("/sign-in"), data={"code": link.params["code"]}).status_code == 303
                assert browser.get(link.join("/api/v1/whoami")).json()["role"] == "admin"
        finally:
            server.terminate()
    assert server.returncode == 0, "the server exits cleanly on SIGTERM"


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="only Linux has TCP_USER_TIMEOUT")
def test_connections_have_timeout_for_clients_that_stop_reading():
    with (
        listen("127.0.0.1", 0) as listening,
        socket.create_connection(listening.getsockname()),
        listening.accept()[0] as accepted,
    ):
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == UNREAD_TIMEOUT_MS


Address = tuple[str, int]


@contextmanager
def served(app: App) -> Generator[tuple[serve.Server, Address]]:
    """Run a real server for the app, and yield the server and its address."""
    server = serve.Server(uvicorn.Config(make_site(app).asgi, log_config=None, http=H11Protocol), lambda: None, 0)
    with listen("127.0.0.1", 0) as listening:
        thread = Thread(target=server.run, args=([listening],))
        thread.start()
        try:
            yield server, listening.getsockname()
        finally:
            server.should_exit = True
            thread.join()


@pytest.mark.slow
def test_client_that_never_finishes_sending_its_request_is_disconnected(app: App, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(serve, "REQUEST_READ_TIMEOUT_S", 0.1)
    with served(app) as (_, place):
        begun = b"POST /sign-in HTTP/1.1\r\nhost: x\r\ncontent-type: application/x-www-form-urlencoded\r\n"
        for sent in (b"", begun, begun + b"content-length: 9\r\n\r\n1"):
            with socket.create_connection(place, timeout=100) as connection:
                connection.sendall(sent)
                with suppress(ConnectionResetError):
                    assert not connection.recv(1)


def test_client_that_connected_before_the_server_began_shutting_down_still_gets_a_response(
    app: App, monkeypatch: pytest.MonkeyPatch
):
    """The client's request is already on its way. Another process will handle its next request."""
    monkeypatch.setattr(serve, "SHUTDOWN_CHECKS", 10_000)  # The server waits for the request, however late it is.
    with served(app) as (server, place), socket.create_connection(place, timeout=100) as connection:
        until(lambda: server.server_state.connections)
        server.should_exit = True
        until(lambda: not server.servers[0].is_serving())
        connection.sendall(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n")
        assert connection.recv(100).startswith(b"HTTP/1.1 200")


def test_request_with_both_content_length_and_chunked_encoding_gets_400_and_is_disconnected(app: App):
    """A proxy that uses the other length header treats the following bytes as part of the body, and has not checked
    them.
    """
    two = b"POST /sign-in HTTP/1.1\r\nhost: x\r\ncontent-length: 50\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n"
    with served(app) as (_, place), socket.create_connection(place, timeout=100) as connection:
        connection.sendall(two + b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n")
        answer = b""
        with suppress(ConnectionResetError):
            while part := connection.recv(4096):
                answer += part
    assert answer.startswith(b"HTTP/1.1 400")
    assert answer.count(b"HTTP/1.1") == 1
