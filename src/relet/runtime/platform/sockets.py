"""Socket options whose meaning differs between operating systems."""

from __future__ import annotations

import socket
import sys


def allow_restart(listening: socket.socket) -> None:
    """Let a restarted server bind its port again at once, but never while another server is still listening on it.

    Windows behaves this way by default. SO_REUSEADDR must not be set there, because it would let two servers share a
    port.
    """
    if sys.platform != "win32":
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
