"""Start and track the worker's fork servers, which create child processes quickly (see `fork_server_main.py`).

A child process with a CPU time limit runs only one job. Starting a new interpreter each time would cost far more than a
short job does. Such children are therefore forked from a server process that has already imported the task's module.

No job waits for a server: until one is ready, children start as new interpreters. If a module is not safe to fork, its
children come from a server that has imported only Relet.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from relet.runtime.clock import SECOND, Clock
from relet.runtime.events import Emitter
from relet.work.executors.child_process import ChildBounds, ChildProcess, connect, spawn
from relet.work.executors.child_protocol import Preload, Preloaded
from relet.work.system.framing import frame

ENTRY_POINT = "relet.work.executors.fork_server_main:serve_forks"
IDLE_US = 300 * SECOND
"""How long to keep an idle fork server, the process that imports a task's module and forks children to run its jobs.

A server whose import hangs is also stopped after this time.
"""


class ForkServer:
    """A handle on a fork server, a process that preloads a task's module and forks children to run its jobs.

    A supervising process kills the server and its descendants when the worker exits.
    """

    def __init__(self, preload: Preload, folder: Path | None, now: int) -> None:
        self.process = spawn(ChildBounds(None, None, solo=False), folder, ENTRY_POINT)
        self.process.send_raw(frame(preload))
        self.hazard = ""
        """The reason why this server cannot safely fork after importing the task's module, or "" if it has reported
        none.
        """
        self._ready = False
        self._inherited = _inherited_state()
        self._children: list[ChildProcess] = []
        self._used_at = now

    def poll(self) -> None:
        """Check, without blocking, whether the fork server has finished importing its module and is safe to fork."""
        try:
            for body in self.process.receive():
                self.hazard = msgspec.json.decode(body, type=Preloaded).hazard
                self._ready = not self.hazard
        except ValueError:
            self.hazard = "writes to the worker's socket"
        if self.process.socket_closed and not self._ready:
            self.hazard = self.hazard or "ends the process"

    def fork(self, bounds: ChildBounds) -> ChildProcess | None:
        """Ask the fork server for a new child process.

        Return None if the server is not ready, or the worker's environment or `sys.path` has changed since it started.
        Raises OSError if the server has exited.
        """
        if not self._ready or self._inherited != _inherited_state():
            return None
        self._children.append(connect(bounds, self._send_sockets))
        return self._children[-1]

    def _send_sockets(self, fds: tuple[int, int]) -> None:
        socket.send_fds(self.process.child_socket, [b"F"], fds)

    def is_obsolete(self, now: int) -> bool:
        """Return whether this fork server can be stopped: it has no children, and has died or been idle for too long."""
        if self._children:
            self._used_at = now
            self._children = [child for child in self._children if not child.closed]
        has_died = self._ready and self.process.socket_closed
        return not self._children and (has_died or now - self._used_at > IDLE_US)


def _inherited_state() -> object:
    """Return the worker's current environment variables and `sys.path`, which a new child process would inherit."""
    return dict(os.environb), list(sys.path)


class ForkServers:
    """The fork servers of one process pool, by the module that each has imported. Only the pool's thread uses them."""

    def __init__(self, folder: Path | None, clock: Clock, emit: Emitter) -> None:
        self._folder = folder
        self._clock = clock
        self._emit = emit
        self._servers: dict[str, ForkServer] = {}
        self._unsafe_modules: set[str] = set()

    def __len__(self) -> int:
        return len(self._servers)

    def fork(self, preload: Preload, bounds: ChildBounds) -> ChildProcess | None:
        """Fork a child process for a task from a process that has already imported the task's module (a fork server).

        Start that server if needed. Return None if no server can provide a child now.
        """
        self.maintain()
        if preload.module in self._unsafe_modules or sys.platform != "linux":
            preload = replace(preload, module="")
        with suppress(OSError):
            if preload.module not in self._servers:
                self._servers[preload.module] = ForkServer(preload, self._folder, self._clock.steady())
            return self._servers[preload.module].fork(bounds)
        return None

    def maintain(self) -> None:
        """Check which fork servers have become ready, and stop the ones that are no longer needed."""
        for module, server in list(self._servers.items()):
            server.poll()
            if module and server.hazard and module not in self._unsafe_modules:
                self._unsafe_modules.add(module)
                self._emit("worker.not_preloaded", task_module=module, reason=server.hazard)
            if server.is_obsolete(self._clock.steady()):
                self._servers.pop(module).process.close()

    def descriptors(self) -> Iterator[int]:
        """Yield the file descriptors of the worker's sockets to the fork servers and their supervising processes."""
        for server in self._servers.values():
            yield server.process.child_socket.fileno()
            yield server.process.guard_socket.fileno()

    def close(self) -> None:
        """Stop all fork servers, and any job processes that they have forked."""
        while self._servers:
            self._servers.popitem()[1].process.close()
