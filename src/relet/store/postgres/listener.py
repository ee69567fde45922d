"""Listen for notifications on a direct connection, because a transaction-mode pooler delivers none."""

from __future__ import annotations

import os
from collections.abc import Callable

import psycopg
from psycopg import Notify

from relet.logs import get_logger
from relet.runtime.clock import SECOND, Clock
from relet.store.postgres.address import Address
from relet.store.postgres.connection import probe
from relet.store.postgres.wire import Wire

RETRY_US = SECOND
"""The shortest pause between two attempts to connect."""
PAUSE_FACTOR = 50
"""After a failed attempt to connect, pause for at least this multiple of the attempt's duration.

The worker claims no jobs while it connects, so slow attempts must be rare.
"""


class DirectListener:
    """A connection to `listen_url` that only listens. It raises no errors, because a worker can always poll instead."""

    def __init__(self, address: Address, schema: str, on_notify: Callable[[Notify], None], clock: Clock) -> None:
        self._address = address
        self._listen_sql = f'listen "relet_{schema}"'.encode()
        self._on_notify = on_notify
        self._clock = clock
        self._pid = os.getpid()
        self._retry_at = 0
        self._has_warned = False
        self.wire: Wire | None = None
        """The open connection, or None."""

    def receive(self) -> bool:
        """Pass on the notifications that have arrived, and reconnect if necessary.

        Returns True if the connection is new, so that earlier notifications may have been missed.
        """
        if self.wire is not None:
            try:
                self.wire.process_input()
            except psycopg.Error:
                self.close()
        return self.wire is None and self._clock.steady() >= self._retry_at and self._connect()

    def _connect(self) -> bool:
        started_at = self._clock.steady()
        self._retry_at = started_at + RETRY_US
        try:
            self.wire = Wire(probe(self._address, "read-write"), dedicated=True)
            self.wire.connection.add_notify_handler(self._on_notify)
            self.wire.command(self._listen_sql)
        except psycopg.Error as error:
            self.close()
            self._retry_at += PAUSE_FACTOR * (self._clock.steady() - started_at)
            if not self._has_warned:
                get_logger("relet.store").warning(
                    "Cannot listen on listen_url %s, so new jobs are found by polling until it is reachable. Error: %s",
                    self._address.shown,
                    " ".join(str(error).split()),
                )
        self._has_warned = self.wire is None
        return self.wire is not None

    def close(self) -> None:
        """Close the connection, unless it belongs to the parent of this forked process."""
        if self.wire is not None and self._pid == os.getpid():
            self.wire.connection.close()
        self.wire = None
