"""Find the queue and task names that a store knows, in order to complete a short name or to correct a typo."""

from __future__ import annotations

from msgspec.structs import replace

from relet.errors import UsageError
from relet.operations.matching import PENDING_STATES, SCAN_WINDOW, Matcher, scan_jobs
from relet.operations.operation import Invocation, TaskFilter
from relet.rules.monitoring.search import Term, format_search, parse_search
from relet.store.port.rows import JobFilter
from relet.store.port.store import Store

MAX_UNFINISHED = 200_000
"""How many jobs of each unfinished state are searched for a task's name."""


def stored_names(store: Store) -> dict[str, set[str]]:
    """Return the names of the store's queues and tasks, as {"queue": names, "task": names}."""
    rows = [*store.insights.run_stats_totals(), *store.insights.jobs(JobFilter())]
    queues = {row.queue for row in rows} | {row.name for row in store.insights.queues(1)}
    return {"queue": queues, "task": {row.task for row in rows}}


def with_full_task_names(call: Invocation, params: TaskFilter) -> TaskFilter:
    """Replace names such as `charge` with `shop.charge`. Raises UsageError if a name fits several tasks."""

    def complete(term: Term) -> Term:
        return term._replace(value=full_task_name(call, term.value)) if term.field == "task" else term

    if task := getattr(params, "task", None):
        params = replace(params, task=full_task_name(call, task))
    clauses = parse_search(getattr(params, "search", None) or "")
    completed = tuple(tuple(map(complete, clause)) for clause in clauses)
    return params if completed == clauses else replace(params, search=format_search(completed))


def full_task_name(call: Invocation, name: str) -> str:
    if "." in name or name in call.loaded_tasks:
        return name
    known = stored_names(call.store)["task"] | {*call.loaded_tasks}
    if name not in known:  # A new task has no statistics yet, and its jobs may be delayed behind many newer ones.
        known |= call.store.insights.unfinished_tasks(MAX_UNFINISHED)
    full_names = sorted(task for task in known if task.endswith(f".{name}"))
    if not full_names or name in known or _has_jobs(call.store, name):
        return name
    if len(full_names) > 1:
        raise UsageError(f"More than one task is called {name!r}: {', '.join(full_names)}. Use the full name.")
    return full_names[0]


def _has_jobs(store: Store, task: str) -> bool:
    """Return whether a task without metrics has jobs.

    Each page of a list asks this, so it must not read all finished jobs. The metrics name the tasks of the older ones.
    """
    matcher = Matcher(JobFilter(task=task), [])
    newest = next(scan_jobs(store, matcher, None, limit=1, first_window=SCAN_WINDOW))
    if newest.rows or newest.before is None:
        return bool(newest.rows)
    return any(page.rows for state in PENDING_STATES for page in scan_jobs(store, matcher, state, limit=1))
