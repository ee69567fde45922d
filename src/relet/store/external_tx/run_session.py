"""The PostgreSQL session of an atomic run, as another thread of its worker can reach it."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import closing, contextmanager, suppress
from typing import NamedTuple

from relet.store.db.call_timer import REPLY_TIMEOUT_US
from relet.store.external_tx.application import ApplicationDatabase, Sql
from relet.store.external_tx.background import BackgroundConnector
from relet.store.external_tx.receipts import Receipt, end_own_transaction, has_own_transaction
from relet.store.port.run_locks import RunMark


class RunSession(NamedTuple):
    """Each method opens a new connection, because the run's own may be busy or silent."""

    database: ApplicationDatabase
    receipt: Receipt
    mark: RunMark

    def end(self) -> None:
        """End the session. If that fails, the job's next run tries again."""
        with suppress(Exception), self._connect() as sql:
            end_own_transaction(sql, self.receipt, self.mark)

    def is_open(self) -> bool | None:
        """Return whether the server still has the run's transaction, or None if the server cannot be asked."""
        with suppress(Exception), self._connect() as sql:
            return has_own_transaction(sql, self.receipt, self.mark)
        return None

    @contextmanager
    def _connect(self) -> Generator[Sql]:
        with closing(BackgroundConnector(self.database, REPLY_TIMEOUT_US)) as connector, connector.connect() as sql:
            yield sql
