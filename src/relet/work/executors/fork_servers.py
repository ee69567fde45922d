"""Start and track the worker's fork servers, which create child processes quickly (see `fork_server_main.py`).

A child process with a CPU time limit runs only one job. Starting a new interpreter each time would cost far more than a
short job does. Such children are therefore forked from a server process that has already imported the task's module.

Such a job does not wait for its server: until that is ready, children start as new interpreters. If a module is not
safe to fork, its children come from a server that has imported only Relet.

With the setting `fork_children`, one server imports the whole application and forks every child. Jobs do wait for this
server, because a child that started without it would never share its memory.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from logging import root as root_logger
from pathlib import Path

import msgspec

from relet.runtime.clock import FAR_FUTURE, FAR_PAST, SECOND, Clock
from relet.runtime.events import Emitter
from relet.work.executors.child_process import IMPORT_TIMEOUT_US, ChildBounds, ChildProcess, connect, spawn
from relet.work.executors.child_protocol import Preload, Preloaded, TaskAddress
from relet.work.system.child_hooks import AppSource
from relet.work.system.framing import frame

ENTRY_POINT = "relet.work.executors.fork_server_main:serve_forks"
IDLE_US = 300 * SECOND
"""How long to keep an idle fork server. The one that was used last is kept until the worker stops."""

RETRY_US = 300 * SECOND
"""How long to do without a server whose import has failed, for example because a database was down."""

APPLICATION = "*"
RELET_ONLY = ""
"""The keys of the two servers that are not named after a module."""


class ForkServer:
    """A handle on a fork server. Its guard kills the server and its descendants when the worker exits."""

    def __init__(self, preload: Preload, folder: Path | None, now: int) -> None:
        self.process = spawn(ChildBounds(None, None, solo=False), folder, ENTRY_POINT)
        self.process.send_raw(frame(preload))
        self.report: Preloaded | None = None
        """The result of the server's import, or None while that is running."""
        self.used_at = now
        self._inherited = None if preload.is_application else _inherited_state()
        self._children: list[ChildProcess] = []

    def poll(self, now: int) -> None:
        """Check, without blocking, whether the server has finished its import, and whether it still has children."""
        try:
            for body in self.process.receive():
                self.report = msgspec.json.decode(body, type=Preloaded)
        except ValueError:
            self.report = Preloaded("writes to the worker's socket")
        if self.report is None and self.process.socket_closed:
            self.report = Preloaded("ends the process", failed=True)
        elif self.report is None and now - self.used_at > IMPORT_TIMEOUT_US:
            self.report = Preloaded(f"takes more than {IMPORT_TIMEOUT_US // SECOND} s", failed=True)
        if self._children:
            self.used_at = now
            self._children = [child for child in self._children if not child.closed]

    def is_outdated(self) -> bool:
        """Return whether the worker's environment or `sys.path` has changed since the server of a module started."""
        return self._inherited is not None and self._inherited != _inherited_state()

    def fork(self, bounds: ChildBounds) -> ChildProcess | None:
        """Return a new child, or None if the server is outdated or not ready. Raises OSError if it has exited."""
        if self.report is None or self.is_outdated():
            return None
        self._children.append(connect(bounds, self._send_sockets))
        return self._children[-1]

    def _send_sockets(self, fds: tuple[int, int]) -> None:
        socket.send_fds(self.process.child_socket, [b"F"], fds)


def _inherited_state() -> object:
    """Return the worker's current environment variables and `sys.path`, which a new child process would inherit."""
    return dict(os.environb), list(sys.path)


class ForkServers:
    """The fork servers of one process pool, by the module that each has imported. Only the pool's thread uses them."""

    def __init__(
        self,
        application: tuple[TaskAddress, ...],
        source: AppSource,
        url: str,
        folder: Path | None,
        clock: Clock,
        emit: Emitter,
    ) -> None:
        """`application` lists the tasks to import for `fork_children`. It is empty without that setting."""
        self._application = application
        self._source = source
        self._url = url
        self._folder = folder
        self._clock = clock
        self._emit = emit
        self._servers: dict[str, ForkServer] = {}
        self._unusable_until: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self._servers)

    @property
    def has_application(self) -> bool:
        """Whether all children are forked from one import of the application."""
        return APPLICATION in self._servers

    def load_application(self) -> bool:
        """Start the server for `fork_children` if it is needed. Return True while it is importing the application."""
        if not self._application or not self._is_usable(APPLICATION):
            return False
        with suppress(OSError):
            return self._server(APPLICATION, self._application).report is None
        return False

    def fork(self, task: TaskAddress, bounds: ChildBounds) -> ChildProcess | None:
        """Fork a child process for a task, and start its server if needed.

        Return None if the child must start as a new interpreter.
        """
        with suppress(OSError):
            if self.has_application:
                return self._servers[APPLICATION].fork(bounds)
            if bounds.cpu_us is None:
                return None
            if self._is_usable(task.module):
                return self._server(task.module, (task,)).fork(bounds)
            if self._is_usable(RELET_ONLY):
                return self._server(RELET_ONLY, ()).fork(bounds)
        return None

    def _is_usable(self, key: str) -> bool:
        # Only Linux lets us check an import. On macOS, system libraries also crash in a forked process.
        is_supported = sys.platform == "linux" or key == RELET_ONLY
        return is_supported and self._clock.steady() >= self._unusable_until.get(key, FAR_PAST)

    def _server(self, key: str, tasks: tuple[TaskAddress, ...]) -> ForkServer:
        if key not in self._servers:
            preload = Preload(
                tasks,
                self._url,
                root_logger.getEffectiveLevel(),
                is_application=key == APPLICATION,
                source=self._source,
            )
            self._servers[key] = ForkServer(preload, self._folder, self._clock.steady())
        return self._servers[key]

    def maintain(self) -> None:
        """Check which fork servers have become ready, and stop the ones that are unusable or no longer needed."""
        now = self._clock.steady()
        for key, server in list(self._servers.items()):
            server.poll(now)
            if server.report is not None and server.report.hazard:
                self._log_hazard(key, server.report)
                self._unusable_until[key] = now + RETRY_US if server.report.failed else FAR_FUTURE
                self._servers.pop(key).process.close()
            elif server.process.socket_closed or (now - server.used_at > IDLE_US and not self._is_kept(server)):
                self._servers.pop(key).process.close()

    def _is_kept(self, server: ForkServer) -> bool:
        return server is max(self._servers.values(), key=lambda other: other.used_at) and not server.is_outdated()

    def _log_hazard(self, key: str, report: Preloaded) -> None:
        if key == APPLICATION:
            self._emit("worker.not_forked", reason=report.hazard, **({"failed": True} if report.failed else {}))
        elif key != RELET_ONLY:
            self._emit("worker.not_preloaded", task_module=key, reason=report.hazard)

    def awaited_descriptors(self) -> list[int]:
        """Return the descriptors that become readable when a server finishes its import or dies."""
        return [server.process.child_socket.fileno() for server in self._servers.values()]

    def descriptors(self) -> Iterator[int]:
        """Yield the file descriptors of the worker's sockets to the fork servers and their supervising processes."""
        for server in self._servers.values():
            yield server.process.child_socket.fileno()
            yield server.process.guard_socket.fileno()

    def close(self) -> None:
        """Stop all fork servers, and any job processes that they have forked."""
        while self._servers:
            self._servers.popitem()[1].process.close()
