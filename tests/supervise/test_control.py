"""No input on the control socket can crash the supervisor or block other clients."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path
from selectors import DefaultSelector

import pytest

from relet.cli import main
from relet.supervise.control import MAX_PENDING_CLIENTS, Answer, ControlSocket, Reply, Request
from relet.supervise.state_dir import StateDirectory


class ControlServer:
    """A minimal supervisor loop that only answers control requests."""

    def __init__(self, folder: Path) -> None:
        self.place = StateDirectory(folder)
        self.place.prepare()
        self._selector = DefaultSelector()
        self.control = ControlSocket(self.place, self._selector, self._perform)

    @staticmethod
    def _perform(_: Request, reply: Reply) -> None:
        reply(Answer())

    def ask(self, text: bytes) -> socket.socket:
        """Connect, send `text`, let the server process it, and return the client socket."""
        client = self.place.connect()
        assert client is not None
        client.sendall(text)
        while found := self._selector.select(0):
            for key, _ in found:
                key.data()
        return client


@pytest.fixture
def server(tmp_path: Path) -> Iterator[ControlServer]:
    server = ControlServer(tmp_path)
    yield server
    server.control.close()


@pytest.mark.parametrize(
    "text",
    [b"\0\xff\n", b"[]\n", b'{"type":"stop","names":["\\ud800"]}\n', b'{"x":' + b"[" * 60_000 + b"\n", b"x" * 65_536],
)
def test_malformed_control_request_gets_an_error_reply(server: ControlServer, text: bytes) -> None:
    with server.ask(text) as client:
        assert b"does not understand" in client.recv(1000)


def test_stop_without_running_supervisor_reports_error(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["up", "stop", "--folder", str(tmp_path)]) == 4
    assert capsys.readouterr().err.startswith(f"relet: No supervisor runs in {tmp_path}.")


def test_server_drops_the_oldest_stalled_client_when_too_many_are_connected(
    server: ControlServer,
) -> None:
    halves = [server.ask(b'{"type":') for _ in range(MAX_PENDING_CLIENTS + 1)]
    assert halves[0].recv(1) == b""
    with server.ask(b'{"type":"status"}\n') as client:
        assert b'"good":true' in client.recv(1000)
    for half in halves:
        half.close()
