"""Sockets from the C module `_socket`, because importing `socket` would slow down the start of every command."""

import _socket
from _socket import SOCK_DGRAM, socket

__all__ = ["SOCK_DGRAM", "socket", "unix_family"]


def unix_family() -> int:
    """Return `AF_UNIX`, which Windows lacks."""
    return _socket.AF_UNIX
