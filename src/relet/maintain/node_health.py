"""Record when the PostgreSQL servers were last healthy, if the database URL lists several of them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress

from relet.errors import StoreError
from relet.records.cluster import ClusterHealth, is_degraded
from relet.runtime.clock import SECOND
from relet.runtime.threads import Thread
from relet.store.node_status import has_several_nodes, query_nodes
from relet.store.open import is_postgres
from relet.store.port.store import Store


class RecordNodeHealth:
    """Record when the PostgreSQL servers were last healthy, so that Relet can report how long one has been down.

    PostgreSQL does not keep that time. One process checks the servers on behalf of all others. It does so in a separate
    thread, because connecting to a server that is down may block until a timeout.
    """

    name = "record node health"
    every_us = 30 * SECOND

    def __init__(self, open_store: Callable[[], Store], url: str) -> None:
        self._open_store = open_store
        self._url = url
        self._thread: Thread | None = None

    def run(self, store: Store) -> int | None:
        is_checking = self._thread is not None and self._thread.is_alive()
        if not is_checking and store.claim_node_check(self.every_us // 2):
            self._thread = Thread(target=self.check, name="relet-node-health", daemon=True)
            self._thread.start()
        return None

    def check(self) -> None:
        """Check the health of the PostgreSQL servers, and save the result if the database accepts writes."""
        health = ClusterHealth.of(query_nodes(self._url))
        if health.is_healthy:
            # Ignore a database error, because other maintenance tasks report outages and the next check tries again.
            with suppress(StoreError), closing(self._open_store()) as store:
                store.record_node_health(is_degraded=is_degraded(health))


def node_health_tasks(open_store: Callable[[], Store], url: str) -> list[RecordNodeHealth]:
    """Return a list with one `RecordNodeHealth` task if `url` lists several PostgreSQL hosts, or else an empty list.

    A cluster that Relet manages needs no such task, because its nodes record when they were last healthy.
    """
    return [RecordNodeHealth(open_store, url)] if is_postgres(url) and has_several_nodes(url) else []
