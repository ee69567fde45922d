"""Simulate three machines with processes on the loopback interface. Each has a node, a worker and a web server."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Generator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlencode
from uuid import UUID

import msgspec

from relet.app import App
from relet.errors import StoreError, StoreUnavailable, UsageError
from relet.records.cluster import ClusterHealth
from relet.runtime.clock import MS, SystemClock, pause, secret
from relet.runtime.threads import Thread
from relet.settings import Settings
from relet.store.cluster.config import NODES, NodeAddress
from relet.store.cluster.etcd_process import DIE_WITH_PARENT
from relet.store.cluster.local import READY_TIMEOUT_US, LocalCluster, free_addresses

T = TypeVar("T")

SETTINGS = {"RELET_LEASE": "12s", "RELET_HEARTBEAT": "2s", "RELET_SLOTS": "4"}
"""The lease is short, so that a killed machine's jobs run again soon.

Each worker runs only four jobs at once, so that one worker cannot take all the jobs.
"""


class DemoProcess:
    """A `relet` command in a child process that never outlives this process."""

    def __init__(self, arguments: list[str], env: Mapping[str, str], on_line: Callable[[str], None]) -> None:
        self._name = arguments[0]
        self._process = subprocess.Popen(
            ["/bin/sh", "-c", DIE_WITH_PARENT, "relet", sys.executable, "-m", "relet", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=env,
            start_new_session=True,
        )
        self._last = deque[str](maxlen=4)
        self._reader = Thread(target=self._read, args=(on_line,), daemon=True)
        self._reader.start()

    def _read(self, on_line: Callable[[str], None]) -> None:
        for line in self._process.stdout or ():
            self._last.append(line.decode(errors="replace").rstrip())
            on_line(self._last[-1])

    def check(self) -> None:
        """Raise UsageError with the process's last output lines if it has exited."""
        if self._process.poll() is not None:
            self._reader.join(1)
            raise UsageError("\n".join([f"relet {self._name} has exited:", *self._last]))

    def kill(self) -> None:
        with self._process:
            # The process group still exists even if the command has exited, because a helper shell stays in the group.
            os.killpg(self._process.pid, signal.SIGKILL)
            self._reader.join()


class Machines:
    """The three simulated machines of the cluster demo.

    `apps` has one App for each machine, which reads that machine's copy of the database. The workers are named `node1`,
    `node2` and `node3`.
    """

    def __init__(self, nodes: LocalCluster, app: str, on_line: Callable[[int, str], None]) -> None:
        self.nodes = nodes
        self.apps = {node: App(settings=Settings.load({"url": nodes.url(node)}, env={})) for node in NODES}
        self._app = app
        self._on_line = on_line
        self._ports = {node: NodeAddress.parse(free).port for node, free in zip(NODES, free_addresses(), strict=True)}
        self._programs: dict[int, list[DemoProcess]] = {}

    @property
    def running(self) -> list[int]:
        return sorted(self._programs)

    def dashboard(self, node: int) -> str:
        return f"http://127.0.0.1:{self._ports[node]}/admin/workers/nodes"

    def start(self, *nodes: int) -> None:
        """Start the demo's three simulated machines, and wait until their databases, workers and web servers are ready."""
        for node in nodes:
            self.nodes.start(node)
        self.nodes.wait(*nodes)
        for node in nodes:
            commands = (
                ["worker", "--quiet", "--worker", f"node{node}"],
                # The server listens only on the loopback interface, and its cluster ends with the demo.
                ["web", "--quiet", "--auth", "off", "--port", str(self._ports[node])],
            )
            env = self._environment(node)
            on_line = partial(self._on_line, node)
            self._programs[node] = [DemoProcess(arguments, env, on_line) for arguments in commands]
        for node in nodes:
            self.until(f"the start of node {node}", partial(self._is_ready, node))

    def _environment(self, node: int) -> dict[str, str]:
        return {
            **{name: value for name, value in os.environ.items() if not name.startswith("RELET_")},
            **SETTINGS,
            "RELET_URL": self.nodes.url(node),
            "RELET_APP": self._app,
            "RELET_LOCK_DIR": str(self.nodes.folder(node).path / "locks"),  # Real machines would not share lock files.
        }

    def _is_ready(self, node: int) -> bool:
        return f"node{node}" in self._request(node, "/health")[1].get("workers", ())

    def kill(self, *nodes: int) -> None:
        """Kill all processes of these machines with SIGKILL."""
        self.nodes.kill(*nodes)
        for node in nodes:
            for program in self._programs.pop(node):
                program.kill()

    def submit(self, node: int, form: Mapping[str, object]) -> UUID:
        """Submit a job with `POST /new-job`, retrying with the same idempotency key until it is acknowledged.

        Raises UsageError if the server rejects the request.
        """
        headers = {"content-type": "application/x-www-form-urlencoded", "idempotency-key": secret(12)}

        def post() -> UUID | None:
            status, answer = self._request(node, "/new-job", urlencode(form), headers)
            if 400 <= status < 500:
                raise UsageError(answer["detail"])
            return UUID(answer["job_id"]) if status == 201 else None

        return self.until(f"an acknowledgement by node {node}", post)

    def _request(
        self, node: int, path: str, body: str | None = None, headers: Mapping[str, str] | None = None
    ) -> tuple[int, Any]:
        with closing(HTTPConnection("127.0.0.1", self._ports[node], timeout=40)) as connection:
            connection.request("GET" if body is None else "POST", path, body, headers or {})
            response = connection.getresponse()
            return response.status, msgspec.json.decode(response.read())

    def healthy(self) -> ClusterHealth:
        """Wait until there is a leader and every running machine is healthy, then return the cluster's health."""

        def poll() -> ClusterHealth | None:
            health = self.apps[self.running[0]].cluster_health()
            healthy_nodes = [node.number for node in health.nodes if not node.problem]
            return health if health.is_healthy and healthy_nodes == self.running else None

        return self.until("a leader", poll)

    def digests(self) -> dict[int, str]:
        """Return a hash of all tables for each replica, taken at the same position in the replication log."""
        return self.until(
            "three hashes", lambda: digests if len(digests := self.nodes.compare()) == len(NODES) else None
        )

    def until(self, description: str, poll: Callable[[], T | None]) -> T:
        """Call `poll` until it returns a true value, and return that value. Database and network errors are ignored.

        Raises UsageError if a demo process exits, and StoreUnavailable on timeout.
        """
        clock = SystemClock()
        deadline = clock.steady() + READY_TIMEOUT_US
        while clock.steady() < deadline:
            for programs in self._programs.values():
                for program in programs:
                    program.check()
            with suppress(StoreError, OSError, HTTPException):
                if result := poll():
                    return result
            pause(100 * MS)
        raise StoreUnavailable(f"The demo gave up waiting for {description}. See the nodes' log lines for details.")

    def close(self) -> None:
        self.kill(*self.running)
        for app in self.apps.values():
            app.close()


@contextmanager
def three_machines(folder: Path, app: str, on_line: Callable[[int, str], None]) -> Generator[Machines]:
    """Start a new cluster in `folder` that runs the App with the import path `app`.

    `on_line` receives the node number and text of every log line, and may be called from any thread.
    """
    with LocalCluster(folder, on_line) as nodes, closing(Machines(nodes, app, on_line)) as machines:
        machines.start(*NODES)
        yield machines
