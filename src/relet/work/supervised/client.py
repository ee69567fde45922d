"""The supervised process's side of the socket to its supervisor (`relet up`).

The client sends status reports, applies the supervisor's orders, and ends the process if the supervisor dies. It is not
used when there is no supervisor.
"""

from __future__ import annotations

import os
from collections.abc import MutableMapping
from contextlib import suppress
from socket import socket
from typing import Protocol

from relet.errors import UsageError
from relet.runtime.clock import SECOND, pause
from relet.runtime.threads import Thread
from relet.work.supervised.protocol import VARIABLE, Drain, Order, Report, StopWorker, orders
from relet.work.system.fork_safety import at_fork, redirect_to_null
from relet.work.system.framing import FrameDecoder, frame
from relet.work.system.wakeup import Wake

REPORT_US = SECOND
FORCE_EXIT_DELAY_US = SECOND
"""The extra time that a process gets to requeue its unfinished jobs after its shutdown grace period.

This applies when the supervisor has died. After this time, the process is forced to exit.
"""


class Supervised(Protocol):
    """A worker or HTTP server that runs under a supervisor."""

    @property
    def orphan_grace_us(self) -> int:
        """The time that running work may continue after the supervisor has died."""
        ...

    def report(self) -> Report:
        """Return the current status. This must not block or query the store."""
        ...

    def obey(self, order: Order) -> None:
        """Start carrying out an order from the supervisor."""
        ...

    def wait(self, timeout: float) -> bool:
        """Block until shutdown is complete, or for at most `timeout` seconds. Return whether it is complete."""
        ...


class SupervisorClient:
    """A thread that reports this process's status to the supervisor, and receives commands such as "drain".

    A report is sent at each change and once a second.
    """

    def __init__(self, sock: socket, supervised: Supervised) -> None:
        self._socket = sock
        self._supervised = supervised
        self._frames = FrameDecoder()
        self._unsent = b""
        self._wake = Wake()
        self._closed = False
        self._thread = Thread(target=self._serve, name="relet-supervisor-client", daemon=True)
        at_fork(in_child=self._in_forked_child)

    def _in_forked_child(self) -> None:
        """In a forked child, let go of the socket to the supervisor.

        The supervisor detects this process's exit when the socket closes. A copy in the child would keep it open.
        """
        redirect_to_null([self._socket.fileno()])

    def start(self) -> None:
        self._socket.setblocking(False)
        self._thread.start()

    def report_now(self) -> None:
        """Send a report now, because the status has changed. Safe to call from any thread."""
        self._wake.set()

    def close(self) -> None:
        """Send a final report if the supervisor is still there, and stop the thread. Call this just before exiting."""
        if self._closed:
            return
        self._closed = True
        self._wake.set()
        self._thread.join(REPORT_US / SECOND)

    def _serve(self) -> None:
        while not self._closed:
            self._send_report()
            self._wake.wait(REPORT_US, (self._socket.fileno(),))
            if not self._receive_orders():
                self._shut_down_orphan()
        self._send_report()
        self._socket.close()
        self._wake.close()

    def _send_report(self) -> None:
        """Send a report, unless the previous one is still unsent. A queued report would be outdated when it arrives."""
        with suppress(OSError):  # A closed socket is detected when reading, so errors are ignored here.
            if not self._unsent:
                self._unsent = frame(self._supervised.report())
            self._unsent = self._unsent[self._socket.send(self._unsent) :]

    def _receive_orders(self) -> bool:
        """Apply the supervisor's commands that have arrived, such as "drain". Return False if it is gone."""
        try:
            data = self._socket.recv(65536)
        except BlockingIOError:
            return True
        except OSError:
            return False
        for body in self._frames.feed(data):
            self._supervised.obey(orders.decode(body))
        return bool(data)

    def _shut_down_orphan(self) -> None:
        """Shut down because the supervisor has died: drain, requeue the remaining jobs, and exit."""
        self._closed = True
        grace_us = self._supervised.orphan_grace_us
        self._supervised.obey(Drain(grace_us))
        if not self._supervised.wait(grace_us / SECOND):
            self._supervised.obey(StopWorker())
        pause(FORCE_EXIT_DELAY_US)
        os._exit(1)


def inherited_supervisor_socket(environ: MutableMapping[str, str]) -> socket | None:
    """Return the socket to the supervisor, or None if there is no supervisor. Child processes do not inherit it.

    Raises UsageError if the environment variable does not name a socket.
    """
    number = environ.pop(VARIABLE, "")
    if not number:
        return None
    try:
        sock = socket(fileno=int(number))
    except (ValueError, OSError):
        raise UsageError(
            f"{VARIABLE}={number} is not a socket of this process. "
            "Only `relet up` should set this variable, for the processes that it starts. Unset it."
        ) from None
    sock.set_inheritable(False)
    return sock
