"""What systemd is told: that everything is ready, how it stands, and that it lives. Without systemd nobody listens.

The protocol is that of sd_notify(3): lines of NAME=value in one datagram.
"""

from __future__ import annotations

import os
import socket
from collections.abc import MutableMapping
from contextlib import suppress
from typing import NamedTuple

from relet.runtime.clock import SECOND

EXTEND_US = 30 * SECOND
"""How much longer the end may take, said again and again while something drains."""
AGAIN_US = 5 * SECOND


class SupervisorState(NamedTuple):
    """How everything stands."""

    online: int
    slots: int
    reloading: bool
    ending: bool
    well: bool
    """Somebody works, or nobody is to. Without that, the watchdog gets no sign."""


class Notify:
    """Takes its variables out of the environment: what is supervised must not speak in its name."""

    def __init__(self, environ: MutableMapping[str, str]) -> None:
        address = environ.pop("NOTIFY_SOCKET", "")
        watchdog, its_pid = environ.pop("WATCHDOG_USEC", ""), environ.pop("WATCHDOG_PID", "")
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) if address else None
        if self._socket is not None:
            self._socket.setblocking(False)
        watched = self._socket is not None and watchdog.isdecimal() and its_pid in ("", str(os.getpid()))
        self._every_us = int(watchdog) // 2 if watched else 0
        self._alive_at = 0
        self._extended_at = 0
        self._ready = False
        self._before = SupervisorState(0, 0, False, False, True)

    @property
    def next_at(self) -> int | None:
        """When to look again, if the watchdog is on and there is something good to tell it."""
        return self._alive_at + self._every_us if self._every_us and self._before.well else None

    def look(self, standing: SupervisorState, now: int) -> None:
        """Tell what is new. `now` is of the kernel's monotonic clock."""
        if self._socket is None:
            return
        before, self._before = self._before, standing
        if standing.reloading and not before.reloading:
            self._say("RELOADING=1", f"MONOTONIC_USEC={now}")
        if (standing.online and not self._ready) or (before.reloading and not standing.reloading):
            self._ready = True
            self._say("READY=1")
        if standing.ending and not before.ending:
            self._say("STOPPING=1")
        if standing != before:
            self._say(f"STATUS={standing.online} of {standing.slots} slots are online")
        if standing.ending and now - self._extended_at >= AGAIN_US:
            self._extended_at = now
            self._say(f"EXTEND_TIMEOUT_USEC={EXTEND_US}")
        if self._every_us and now - self._alive_at >= self._every_us and standing.well:
            self._alive_at = now
            self._say("WATCHDOG=1")

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()

    def _say(self, *lines: str) -> None:
        if self._socket is not None:
            with suppress(OSError):
                self._socket.sendto("\n".join(lines).encode(), self._address)
