"""Wake idle workers on this host with a datagram after a commit that made jobs ready.

Each notifier binds a numbered address in Linux's abstract socket namespace, named after the database file's device and
inode. Such an address disappears with its process and needs no cleanup. On other systems, or when all addresses are
taken, workers rely on polling.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Collection
from contextlib import closing, suppress
from functools import lru_cache
from pathlib import Path

from relet.introspection.socket import SOCK_DGRAM, socket, unix_family
from relet.store.port.values import Notification

MAX_LISTENERS = 8
"""How many workers on one host can be notified of new jobs in one SQLite file. Any further workers poll."""

_SUPPORTED = sys.platform == "linux"


def channel_name(file: Path | None, shared_name: str | None) -> str:
    """Return the base name of the sockets that notify this database's workers of new jobs, or "" if there are none."""
    if file is not None:
        stat = file.stat()
        return f"{stat.st_dev}:{stat.st_ino}"
    return f"{os.getpid()}:{shared_name}" if shared_name else ""


class SqliteNotifier:
    """The SQLite implementation of `Notifier`: a socket that becomes readable when jobs may be ready."""

    def __init__(self, sock: socket) -> None:
        self._socket = sock

    @classmethod
    def bind(cls, name: str) -> SqliteNotifier | None:
        """Listen on the first free address of the channel `name`. Return None if all of them are taken."""
        if not (_SUPPORTED and name):
            return None
        sock = datagram_socket()
        if _bind_free_address(sock, name):
            return cls(sock)
        sock.close()
        return None

    def rebind(self, name: str) -> None:
        """Listen for new-job notifications on a new socket, because the database file was replaced.

        `name` identifies the new file. Each database file has only a few socket addresses. If other workers have taken
        them all, this worker gets no more notifications.
        """
        self._socket.close()
        self._socket = datagram_socket()
        _bind_free_address(self._socket, name)

    def fileno(self) -> int:
        return self._socket.fileno()

    def take(self) -> Collection[Notification]:
        notified = False
        with suppress(BlockingIOError):
            while self._socket.recv(1):
                notified = True
        return (Notification(),) if notified else ()

    def close(self) -> None:
        """Close the socket and release its address."""
        self._socket.close()


def notify_workers(name: str) -> None:
    """Wake every worker that listens for new jobs on the notification channel `name`.

    This never blocks or fails. If a worker's socket buffer is full, that worker is skipped, because its unread
    notifications will wake it anyway.
    """
    if not (_SUPPORTED and name):
        return
    with suppress(OSError), closing(datagram_socket()) as sender:
        for address in _addresses(name):
            # Most addresses have no listener. `connect_ex` finds that out without the cost of an exception.
            if sender.connect_ex(address) == 0:
                with suppress(OSError):
                    sender.send(b"!")


def _bind_free_address(sock: socket, name: str) -> bool:
    for address in _addresses(name):
        with suppress(OSError):
            sock.bind(address)
            return True
    return False


def datagram_socket() -> socket:
    """Return a new non-blocking Unix datagram socket."""
    sock = socket(unix_family(), SOCK_DGRAM)
    sock.setblocking(False)
    return sock


@lru_cache
def _addresses(name: str) -> tuple[bytes, ...]:
    return tuple(os.fsencode(f"\0relet/{name}/{index}") for index in range(MAX_LISTENERS))
