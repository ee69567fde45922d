"""Store methods that find background work, make due jobs ready and delete old data.

The rules for all store methods are in `store.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from relet.store.port.pending_work import PendingWork
from relet.store.port.values import Pruned


class MaintenancePort(Protocol):
    """Store methods for the periodic maintenance that every worker runs."""

    def promote(self, limit: int) -> list[tuple[str, int]]:
        """Move up to `limit` scheduled jobs that are due to `ready`, and return (queue, count) pairs.

        If a circuit breaker has closed, up to `limit` of the jobs that it had postponed are also rescheduled to run
        soon.
        """
        ...

    def newer_peers(self, session_id: bytes, most: int) -> int:
        """Count the live workers that started after this one and have the same tasks, queues and version, up to `most`."""
        ...

    def pending_work(
        self, soon_us: int, depth_us: int, session_id: bytes | None = None, tasks: Sequence[str] = ()
    ) -> frozenset[PendingWork]:
        """Return the kinds of background work that are due now or within `soon_us`, using one query.

        - `depth_us`: how often the queue lengths must be recorded.
        - `tasks`: the tasks whose jobs the caller can import from the table `inbox`, where other programs insert jobs
          with plain SQL.
        """
        ...

    def next_due(self) -> int | None:
        """Return the time at which the next scheduled job is due, or None if there is none."""
        ...

    def prune(self, finished_older_us: int, dead_older_us: int, limit: int) -> Pruned:
        """Delete up to `limit` finished jobs and resolved dead letters older than the given ages.

        The same call deletes a batch of each other kind of expired data, such as unused limit keys and old metrics.
        """
        ...
