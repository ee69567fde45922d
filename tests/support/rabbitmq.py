"""Run a private RabbitMQ server on the loopback interface, for the tests and benchmarks that compare with it."""

from __future__ import annotations

import itertools
import os
import signal
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Self

RABBITMQ_PROGRAMS = ("rabbitmq-server", "rabbitmqctl", "erl", "escript", "epmd")
START_SECONDS = 180

# Erlang's schedulers otherwise spin while they are idle, which takes the cores from the other processes.
_ERLANG_FLAGS = "+sbwt none +sbwtdcpu none +sbwtdio none -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}"


class RabbitServer:
    """An empty server on a free port. It runs for the duration of a `with` block."""

    def __init__(self, parent_dir: Path) -> None:
        self._home = Path(tempfile.mkdtemp(dir=parent_dir))
        self._log = self._home / "rabbitmq.log"
        self._hosts = itertools.count(1)
        self.port, node_port, names_port = _free_ports(3)
        self.url = f"amqp://guest:guest@127.0.0.1:{self.port}//"
        (self._home / "rabbitmq.conf").write_text(f"listeners.tcp.1 = 127.0.0.1:{self.port}\n")
        self._variables = os.environ | {
            "HOME": str(self._home),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(names_port),
            "RABBITMQ_CONFIG_FILE": str(self._home / "rabbitmq.conf"),
            "RABBITMQ_CTL_ERL_ARGS": _ERLANG_FLAGS,
            "RABBITMQ_DIST_PORT": str(node_port),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self._home / "plugins"),
            "RABBITMQ_LOGS": "-",
            "RABBITMQ_LOG_BASE": str(self._home),
            "RABBITMQ_MNESIA_BASE": str(self._home / "data"),
            "RABBITMQ_NODENAME": "rabbit@localhost",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": _ERLANG_FLAGS,
        }

    def __enter__(self) -> Self:
        self._name_server = subprocess.Popen(["epmd"], env=self._variables)
        self.start()
        return self

    def __exit__(self, *_details: object) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self._name_server.kill()
        self._name_server.wait()

    def start(self) -> None:
        """Start the server with the data that it had. Raises RuntimeError if it does not start."""
        with self._log.open("wb") as output:
            self.process = subprocess.Popen(
                ["rabbitmq-server"], env=self._variables, stdout=output, stderr=output, start_new_session=True
            )
        deadline = time.monotonic() + START_SECONDS
        while "Server startup complete" not in self._log.read_text():
            if self.process.poll() is not None or time.monotonic() > deadline:
                self.__exit__()
                raise RuntimeError(f"RabbitMQ did not start: {self._log.read_text()[-1000:]}")
            time.sleep(0.1)

    def stop(self) -> None:
        """Shut the server down cleanly, which saves all its data."""
        self.process.terminate()
        self.process.wait()

    def control(self, *words: str) -> str:
        """Run `rabbitmqctl`, and return what it prints."""
        command = ["rabbitmqctl", "--silent", *words]
        return subprocess.run(command, env=self._variables, capture_output=True, text=True, check=True).stdout

    def new_url(self) -> str:
        """Create an empty virtual host, and return its URL. That takes a second or two."""
        name = f"host{next(self._hosts)}"
        self.control("add_vhost", name)
        self.control("set_permissions", "--vhost", name, "guest", ".*", ".*", ".*")
        return self.url.removesuffix("/") + name


def rabbitmq_version() -> str:
    """Return the version of the installed RabbitMQ."""
    with tempfile.TemporaryDirectory() as home, RabbitServer(Path(home)) as server:
        return server.control("version").strip()


def _free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]
