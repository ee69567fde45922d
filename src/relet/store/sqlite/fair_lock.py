"""Keep a connection that writes without pause from starving the other writers of a SQLite file.

SQLite has no queue for its write lock. Waiters poll, and rarely hit the short gap between two commits of a busy
producer. A connection that has waited for a while therefore announces itself by binding a socket address, and a
connection that has only just committed lets it go first.

This is only a hint, and SQLite's lock still decides. Like the notifier, it needs Linux's abstract socket addresses.
"""

from __future__ import annotations

import os
import sys
from _socket import socket
from contextlib import closing, suppress
from zlib import crc32

from relet.runtime.clock import FAR_PAST, MS, Clock, pause
from relet.store.sqlite.notifier import datagram_socket

ANNOUNCE_AFTER_US = 4 * MS
"""How long a connection waits before it announces itself. Strict alternation would cost a worker's commit for each job."""
BACK_TO_BACK_US = 2 * MS
"""A write counts as back to back if it begins this soon after the connection's previous one."""
MAX_YIELD_US = 10 * MS
IGNORE_US = 20 * MAX_YIELD_US
"""How long announcements are ignored after a waiter has not taken the lock, for example because it is frozen."""
POLL_US = 200


class FairLock:
    """One connection's part in sharing the write lock of the file at `path`. With an empty path it does nothing."""

    def __init__(self, path: str, clock: Clock) -> None:
        self._address = f"\0relet/waiter/{crc32(os.fsencode(path))}" if path and sys.platform == "linux" else ""
        self._clock = clock
        self._announcement: socket | None = None
        self._committed_at = FAR_PAST
        self._ignore_until = FAR_PAST

    def record_commit(self) -> None:
        """Record that this connection has just released the write lock."""
        self._committed_at = self._clock.steady()

    def let_waiter_go_first(self) -> None:
        """Before a back-to-back write, wait briefly until an announced waiter has taken the lock."""
        began = self._clock.steady()
        if not self._address or began - self._committed_at > BACK_TO_BACK_US or began < self._ignore_until:
            return
        with suppress(OSError), closing(datagram_socket()) as probe:
            while probe.connect_ex(self._address) == 0:
                if self._clock.steady() - began >= MAX_YIELD_US:
                    self._ignore_until = self._clock.steady() + IGNORE_US
                    return
                pause(POLL_US)

    def keep_waiting(self, waited_us: int) -> None:
        """Announce this connection if it has waited for long enough, and no other waiter is announced."""
        if self._address and self._announcement is None and waited_us >= ANNOUNCE_AFTER_US:
            try:
                self._announcement = datagram_socket()
                self._announcement.bind(self._address)
            except OSError:
                self.stop_waiting()

    def stop_waiting(self) -> None:
        """Withdraw this connection's announcement, if it has made one."""
        if self._announcement is not None:
            self._announcement.close()
            self._announcement = None
