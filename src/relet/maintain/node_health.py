"""The maintenance task that records when the hosts of a PostgreSQL URL were last healthy."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from threading import Thread

from relet.errors import StoreError
from relet.records.cluster import ClusterHealth, is_degraded
from relet.runtime.clock import SECOND
from relet.store.node_status import has_several_nodes, query_nodes
from relet.store.open import is_postgres
from relet.store.port.store import Store


class RecordNodeHealth:
    """Query the hosts on behalf of all processes, so that the list of problems can show since when one is down.

    PostgreSQL keeps no such time. The query has its own thread, because a host that is down may answer only with a
    timeout.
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
        """Query the hosts and record the result, unless they accept no writes."""
        health = ClusterHealth.of(query_nodes(self._url))
        if health.is_healthy:
            # The other maintenance tasks report an outage, and the next check tries again.
            with suppress(StoreError), closing(self._open_store()) as store:
                store.record_node_health(is_degraded=is_degraded(health))


def node_health_tasks(open_store: Callable[[], Store], url: str) -> list[RecordNodeHealth]:
    """Return the task if the store needs it. The nodes of a cluster keep this time themselves."""
    return [RecordNodeHealth(open_store, url)] if is_postgres(url) and has_several_nodes(url) else []
