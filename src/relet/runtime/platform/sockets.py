"""Socket options whose meaning differs between operating systems."""

from __future__ import annotations

import socket
import sys


def allow_restart(listening: socket.socket) -> None:
    """Let a server bind the port of one that has just stopped, but not the port of one that is still running.

    That is the default on Windows, where SO_REUSEADDR would let two servers share a port.
    """
    if sys.platform != "win32":
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
