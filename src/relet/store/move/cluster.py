"""Move a store's data into or out of a cluster.

The copied rows, and the triggers that block other writes, reach the other nodes through the replicated log.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import TypeVar

from relet.runtime.clock import SystemClock
from relet.store.cluster import maintenance
from relet.store.cluster.config import Cluster
from relet.store.cluster.open import open_connection
from relet.store.move.database import Database, Transaction
from relet.store.move.sqlite import SqliteTransaction

T = TypeVar("T")


def cluster_url(cluster: Cluster) -> str:
    """Return the cluster's URL without a node number."""
    return f"cluster:///{cluster.file.resolve()}"


class ClusterDatabase(Database):
    """A cluster, reached through the node that runs on this machine."""

    engine = "sqlite"

    def __init__(self, cluster: Cluster) -> None:
        self.url = cluster_url(cluster)
        self._cluster = cluster
        self._db = open_connection(cluster, cluster.local_folder(), SystemClock())

    @contextmanager
    def read(self) -> Generator[Transaction]:
        self._db.catch_up()
        with self._db.read() as tx:
            yield SqliteTransaction(tx)

    def _write(self, work: Callable[[Transaction], T]) -> T:
        def attempt() -> T:
            with self._db.write() as tx:
                return work(SqliteTransaction(tx))

        return self._db.repeat(attempt)

    def migrate(self) -> None:
        maintenance.migrate(self._cluster)

    def close(self) -> None:
        self._db.close()
