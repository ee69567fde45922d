"""Find the queue and task names that a store knows, in order to suggest one for a mistyped name."""

from __future__ import annotations

from relet.store.port.rows import JobFilter
from relet.store.port.store import Store


def stored_names(store: Store) -> dict[str, set[str]]:
    """Return the names of the store's queues and tasks, as {"queue": names, "task": names}."""
    rows = [*store.insights.run_stats_totals(), *store.insights.jobs(JobFilter())]
    queues = {row.queue for row in rows} | {row.name for row in store.insights.queues(1)}
    return {"queue": queues, "task": {row.task for row in rows}}
