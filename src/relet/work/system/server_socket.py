"""Open a server's listening socket, or inherit it from the supervisor, which keeps it open across restarts."""

from __future__ import annotations

import socket
from collections.abc import MutableMapping

from relet.errors import StoreUnavailable
from relet.runtime.platform.sockets import allow_restart

UNREAD_TIMEOUT_MS = 30_000
"""How long a client may leave data unread before it is disconnected.

The server allows only a limited number of live-update streams, and a stalled client would keep one occupied.
"""
BACKLOG = 2048
VARIABLE = "RELET_LISTENING"
"""The environment variable that holds the number of the inherited socket descriptor."""


def listen(host: str, port: int) -> socket.socket:
    """Return a listening TCP socket. Raises StoreUnavailable if the address cannot be bound."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listening = socket.socket(family, socket.SOCK_STREAM)
    allow_restart(listening)
    if hasattr(socket, "TCP_USER_TIMEOUT"):  # This option exists only on Linux. Accepted connections inherit it.
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNREAD_TIMEOUT_MS)
    try:
        listening.bind((host, port))
        listening.listen(BACKLOG)  # Listen right away, because clients may connect as soon as the address is printed.
    except OSError as error:
        listening.close()
        raise StoreUnavailable(
            f"Cannot listen on {host}:{port}: {error.strerror or error}. Nothing was started. "
            "Choose another port with --port, or 0 for any free port."
        ) from None
    return listening


def inherited_listener(environ: MutableMapping[str, str]) -> socket.socket | None:
    """Return the listening socket inherited from the supervisor, or None. Child processes do not inherit it."""
    number = environ.pop(VARIABLE, "")
    if not number:
        return None
    listening = socket.socket(fileno=int(number))
    listening.set_inheritable(False)
    return listening
