"""Keep a connection that writes without pause from starving the other writers of a SQLite file.

SQLite has no queue for its write lock. Waiting connections poll, and rarely hit the short gap between two commits of a
busy writer. A connection that has waited for a while therefore signals this by binding a socket address. A writer that
has only just committed checks for that signal, and pauses to let the waiting connection go first.

The signal is only a hint, and SQLite's lock still decides. It works only on Linux, which has abstract socket addresses.
"""

from __future__ import annotations

import os
import sys
from contextlib import closing, suppress
from zlib import crc32

from relet.introspection.socket import socket
from relet.runtime.clock import FAR_PAST, MS, Clock, pause
from relet.store.sqlite.notifier import datagram_socket

ANNOUNCE_AFTER_US = 4 * MS
"""How long a connection waits for SQLite's write lock before it asks other writers to let it go first.

The delay lets a producer enqueue several jobs in a row, which a worker then handles in one commit. Without it, the two
would alternate, and the worker would commit once per job.
"""
BACK_TO_BACK_US = 2 * MS
"""Two writes of a connection count as back-to-back if they are at most this far apart.

Back-to-back writes could starve other writers of the SQLite file, so the connection lets a waiting one go first.
"""
MAX_YIELD_US = 10 * MS
IGNORE_US = 20 * MAX_YIELD_US
"""How long a connection ignores other waiting writers after one of them has missed its turn.

A connection normally pauses to let a waiting writer take SQLite's write lock. That pause is wasted if the writer never
takes the lock, for example because its process is frozen.
"""
POLL_US = 200


class FairLock:
    """Makes a connection take turns with other writers to the SQLite file at `path`, so that none of them starves.

    It does nothing if `path` is empty.
    """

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
        """Pause briefly between two consecutive writes, if another connection has asked to get the write lock first."""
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
        """Ask other writers to let this connection go first, once it has waited long enough for the write lock.

        Only one connection can ask at a time.
        """
        if self._address and self._announcement is None and waited_us >= ANNOUNCE_AFTER_US:
            try:
                self._announcement = datagram_socket()
                self._announcement.bind(self._address)
            except OSError:
                self.stop_waiting()

    def stop_waiting(self) -> None:
        """Withdraw this connection's request to get the write lock next, if it has made one."""
        if self._announcement is not None:
            self._announcement.close()
            self._announcement = None
