"""Keep jobs from waiting for a PostgreSQL server that is gone, and let other threads reach an atomic run's session.

Jobs use the application's connections, which usually have no timeout. After a failover, a statement on one would wait a
quarter of an hour. `SessionWatcher` closes such a connection: after a fixed time if no work can be lost, and otherwise
once the server says that it no longer has the transaction. A timeout there would also end slow statements, and
transactions that can survive an outage.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from typing import Any

from relet.introspection import asyncpg
from relet.logs import get_logger
from relet.runtime.clock import SECOND, pause
from relet.runtime.forksafe import ProcessLock
from relet.runtime.threads import Thread
from relet.store.db.call_timer import REPLY_TIMEOUT_US
from relet.store.external_tx.application import ApplicationDatabase, AtomicTransaction
from relet.store.external_tx.background import BackgroundConnector
from relet.store.external_tx.receipts import Receipt, end_own_transaction, is_transaction_gone
from relet.store.port.run_locks import RunMark

_LOG = get_logger("relet.atomic")

CHECK_US = 10 * SECOND
CONNECT_TIMEOUT_S = REPLY_TIMEOUT_US // SECOND
"""How long an atomic run waits for a new connection, unless the application has set a timeout."""
_LIBPQ_ACTIVE = 1
"""The transaction status of psycopg 2 and 3 while a statement is in progress."""


class WatchedConnection:
    """A connection of psycopg or asyncpg. One of another driver cannot be disconnected."""

    def __init__(self, driver: Any) -> None:
        self.is_old = False
        """Whether the watcher has seen this connection before."""
        self.was_disconnected = False
        self._driver = driver
        self._is_asyncpg = asyncpg.has_connection_address(driver)

    def disconnect(self) -> None:
        """Make the waiting statement fail, as if the server had closed the connection."""
        import socket  # It is slow to import, and only workers need it.

        self.was_disconnected = True
        with suppress(Exception):  # The connection may just have been closed.
            fd = asyncpg.socket_fileno(self._driver) if self._is_asyncpg else self._driver.fileno()
            with socket.socket(fileno=socket.dup(fd)) as copy:
                copy.shutdown(socket.SHUT_RDWR)


class RunSession(WatchedConnection):
    """The open transaction of an atomic run."""

    def __init__(self, transaction: AtomicTransaction, receipt: Receipt, mark: RunMark) -> None:
        super().__init__(transaction.driver_connection())
        self.database = transaction.database
        self.receipt = receipt
        self.mark = mark
        self._transaction = transaction

    @property
    def is_waiting(self) -> bool:
        """Whether a statement of the transaction has not been answered yet. asyncpg tells only whether there may be one."""
        with suppress(Exception):  # The connection may just have been closed.
            driver = self._driver
            is_busy = (
                driver.is_in_transaction() if self._is_asyncpg else driver.info.transaction_status == _LIBPQ_ACTIVE
            )
            return is_busy and not (self._transaction.is_committed or self._transaction.may_be_aborted)
        return False

    @property
    def is_closed(self) -> bool:
        return self._driver.is_closed() if self._is_asyncpg else bool(getattr(self._driver, "closed", False))

    def end(self) -> None:
        """End the session on the server, from a new connection. If that fails, the job's next run tries again."""
        connector = BackgroundConnector(self.database, REPLY_TIMEOUT_US)
        with suppress(Exception), closing(connector), connector.connect() as sql:
            end_own_transaction(sql, self.receipt, self.mark)


class SessionWatcher:
    """Disconnects each `limited_wait` that lasts, and each run that waits for a transaction which is gone.

    Its thread runs only while there are sessions, and connects only if an old run is waiting.
    """

    def __init__(self) -> None:
        self._lock = ProcessLock()
        self._sessions: set[WatchedConnection] = set()
        self._running_in_pid = 0

    @contextmanager
    def watching(self, session: WatchedConnection) -> Generator[None]:
        with self._lock.here():
            if self._running_in_pid != os.getpid():
                self._sessions = set()  # A forked child must not touch the sockets of its parent.
                Thread(target=self._serve, name="relet-sessions", daemon=True).start()
                self._running_in_pid = os.getpid()
            self._sessions.add(session)
        try:
            yield
        finally:
            self._sessions.discard(session)

    def _serve(self) -> None:
        connectors: dict[ApplicationDatabase, BackgroundConnector] = {}
        pause(CHECK_US)  # Short runs share one thread, although there is often no session between them.
        while sessions := self._sessions_or_end():
            old = [session for session in sessions if session.is_old]
            for session in old:
                if not (isinstance(session, RunSession) or session.was_disconnected) and session in self._sessions:
                    _LOG.warning("a connection to the application's database gets no answer, so it is replaced.")
                    session.disconnect()
            waiting = [session for session in old if isinstance(session, RunSession) and session.is_waiting]
            for database in {session.database for session in waiting}:
                connector = connectors.setdefault(database, BackgroundConnector(database, REPLY_TIMEOUT_US))
                with suppress(Exception):  # The database may still be away.
                    self._disconnect_lost(connector, [session for session in waiting if session.database is database])
                    connector.reset_timeout()
            for session in sessions:
                session.is_old = True
            pause(CHECK_US)
        for connector in connectors.values():
            connector.close()

    def _sessions_or_end(self) -> set[WatchedConnection]:
        with self._lock.here():
            if not (sessions := self._sessions.copy()):
                self._running_in_pid = 0
            return sessions

    def _disconnect_lost(self, connector: BackgroundConnector, sessions: list[RunSession]) -> None:
        with connector.connect() as sql:
            for session in sessions:
                is_gone = is_transaction_gone(sql, session.receipt, session.mark)
                if is_gone and session.is_waiting and session in self._sessions:  # It may have ended meanwhile.
                    _LOG.warning(
                        "the database no longer has the transaction of an atomic task, as after a failover. The task's "
                        "connection is closed, and its job runs again without using an attempt."
                    )
                    session.disconnect()


SESSION_WATCHER = SessionWatcher()
"""The watcher of this process, which may be a worker, one of its children, or a child of Celery's pool."""


def limited_wait(driver: Any) -> AbstractContextManager[None]:
    """Disconnect a driver's connection if the block lasts for 10 to 20 seconds. It must hold no work of a task."""
    return SESSION_WATCHER.watching(WatchedConnection(driver))
