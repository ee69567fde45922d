"""Keep actions on a team's own queue `webhooks` away from Relet's deliveries, which are stored in that queue too."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from relet.job.state import State
from relet.operations.matching import JobQuery, build_matcher, required_value, scan_jobs
from relet.operations.operation import Invocation
from relet.rules.webhooks.webhook import QUEUE, TASK
from relet.store.port.rows import JobRow, QueueRow
from relet.store.port.store import Store

OTHER_TASKS = f"-task:{TASK}"


def is_shared_with_deliveries(call: Invocation, queue: str | None) -> bool:
    """Return whether this is the queue of Relet's deliveries, and the team uses it for its own jobs too.

    If the team does not, an operator who names the queue can only mean the deliveries.
    """
    if queue != QUEUE:
        return False
    store = call.store
    # The statistics cover the jobs that have succeeded, which may be too many to search.
    return (
        any(task._spec.queue == QUEUE for task in call.app.tasks.values())
        or any(row.queue == QUEUE and row.task != TASK for row in store.insights.run_stats_totals())
        or any(_jobs_in_queue(store, OTHER_TASKS, [state for state in State if state is not State.SUCCEEDED]))
    )


def search_sparing_deliveries(call: Invocation, query: JobQuery) -> str | None:
    """Return the search for a bulk change. It excludes the deliveries if the query names only their shared queue."""
    asks_for_them = query.task or required_value(query, "task") or query.internal is not None
    if asks_for_them or not is_shared_with_deliveries(call, query.queue or required_value(query, "queue")):
        return query.search
    return f"{OTHER_TASKS} {query.search or ''}".rstrip()


def without_deliveries(store: Store, row: QueueRow) -> QueueRow:
    """Subtract the deliveries from a queue's counts of unfinished jobs."""
    if row.name != QUEUE:
        return row
    states = [state for state in State if not state.ended and getattr(row, state)]
    deliveries = Counter(job.state for job in _jobs_in_queue(store, f"task:{TASK}", states))
    return row._replace(**{state: max(0, getattr(row, state) - deliveries[state]) for state in states})


def _jobs_in_queue(store: Store, search: str, states: Sequence[State]) -> Iterator[JobRow]:
    matcher = build_matcher(lambda: store, JobQuery(queue=QUEUE, search=search))
    return (row for state in states for page in scan_jobs(store, matcher, state) for row in page.rows)
