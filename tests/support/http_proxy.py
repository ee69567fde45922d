"""A real HTTP proxy, and a host name that only the proxy can resolve."""

import os
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.programs import missing_program, require_program
from tests.support.receiver import Receiver
from tests.support.up import free_port
from tests.support.waiting import until

HOST = "receiver.test"
PASSWORD = "Xk29sPq81LmZa77"

StartProxy = Callable[..., str]


@pytest.fixture
def no_dns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Resolve only addresses and localhost, as on a server without access to the internet."""
    real = socket.getaddrinfo

    def resolve(host: Any, port: Any, *args: Any, **kwargs: Any) -> Any:
        if host == "localhost":
            return real(host, port, *args, **kwargs)
        return real(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)


@pytest.fixture
def tinyproxy(tmp_path: Path) -> Iterator[StartProxy]:
    """Return a function that starts tinyproxy with more lines of configuration, and returns its URL."""
    program = require_program("tinyproxy")
    library = next(Path("/usr/lib").glob("*/libnss_wrapper.so"), None) or missing_program("libnss-wrapper is missing")
    (tmp_path / "hosts").write_text(f"127.0.0.1 {HOST}\n")
    env = {**os.environ, "LD_PRELOAD": str(library), "NSS_WRAPPER_HOSTS": str(tmp_path / "hosts")}

    def start(*lines: str) -> str:
        port = free_port()
        config = tmp_path / "tinyproxy.conf"
        config.write_text("\n".join((f"Port {port}", "Listen 127.0.0.1", f"BasicAuth ann {PASSWORD}", *lines, "")))
        process = stack.enter_context(subprocess.Popen([program, "-d", "-c", config], env=env))
        stack.callback(process.kill)
        until(lambda: is_listening(port))
        return f"http://ann:{PASSWORD}@127.0.0.1:{port}"

    with ExitStack() as stack:
        yield start


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def address_of(proxy: Receiver) -> str:
    return f"http://ann:{PASSWORD}@127.0.0.1:{proxy.port}"
