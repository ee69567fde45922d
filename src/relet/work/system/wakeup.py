"""Wake a waiting thread from any other thread, with an eventfd or, where that is unavailable, a socket pair."""

from __future__ import annotations

import os
import select
import socket
from collections.abc import Collection
from contextlib import suppress

from relet.runtime.clock import MS, SECOND

_ONE = (1).to_bytes(8, "little")


class _EventFd:
    def __init__(self) -> None:
        self._fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)

    def fileno(self) -> int:
        return self._fd

    def put(self) -> None:
        os.eventfd_write(self._fd, 1)  # Unlike `os.write` and `os.read`, these calls never block under eventlet.

    def take(self) -> None:
        os.eventfd_read(self._fd)

    def close(self) -> None:
        os.close(self._fd)


class _SocketPair:
    """A portable wake-up signal based on a socket pair."""

    def __init__(self) -> None:
        self._read, self._write = socket.socketpair()
        self._read.setblocking(False)
        self._write.setblocking(False)

    def fileno(self) -> int:
        return self._read.fileno()

    def put(self) -> None:
        self._write.send(_ONE)

    def take(self) -> None:
        while self._read.recv(4096):
            pass

    def close(self) -> None:
        self._read.close()
        self._write.close()


class Wake:
    """An event that one thread waits for and any thread can set. If it is set already, a wait returns at once."""

    def __init__(self, *, portable: bool = False) -> None:
        self._signal: _EventFd | _SocketPair | None = (
            _EventFd() if hasattr(os, "eventfd") and not portable else _SocketPair()
        )

    def fileno(self) -> int:
        """Return a descriptor that becomes readable when the event is set, or -1 after `close`."""
        return -1 if self._signal is None else self._signal.fileno()

    def set(self) -> None:
        """Wake the waiting thread. This never blocks, and does nothing after `close`."""
        signal = self._signal
        if signal is not None:
            with suppress(OSError):
                signal.put()

    def clear(self) -> None:
        """Discard pending wake-ups."""
        signal = self._signal
        if signal is not None:
            with suppress(OSError):
                signal.take()

    def wait(self, timeout_us: int | None, others: Collection[int] = ()) -> None:
        """Block until the event is set, one of the `others` descriptors is readable, or the timeout expires."""
        wait_readable((self.fileno(), *others), timeout_us)
        self.clear()

    def close(self) -> None:
        """Close the underlying descriptors."""
        signal, self._signal = self._signal, None
        if signal is not None:
            signal.close()


def wait_readable(fds: Collection[int], timeout_us: int | None) -> None:
    """Block until one of the descriptors is readable or the timeout expires."""
    if hasattr(select, "poll"):
        poll = select.poll()
        for fd in fds:
            poll.register(fd, select.POLLIN)
        # `poll` takes whole milliseconds, so round up.
        poll.poll(None if timeout_us is None else -(-max(0, timeout_us) // MS))
    else:
        select.select(fds, (), (), None if timeout_us is None else max(0, timeout_us) / SECOND)
