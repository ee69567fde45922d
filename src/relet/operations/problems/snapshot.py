"""A snapshot of the store's state, which is read once and shared by all checks for problems."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from relet.records.formatting import plural
from relet.records.queues import CAP, QueueInfo
from relet.records.record import decode_string_list
from relet.records.remote import RemoteTasks
from relet.records.workers import WorkerInfo
from relet.rules.monitoring.run_conditions import LiveWorker
from relet.runtime.clock import MINUTE
from relet.store.port.problems import ProblemFacts
from relet.store.port.rows import BreakerRow, SessionRow
from relet.store.port.store import Store

LOST_WORKER_US = 15 * MINUTE
"""How long a worker's death stays on the list of problems."""
MAX_SCHEDULES = 200


class Snapshot(msgspec.Struct, frozen=True):
    """The state of the queues, workers and store that every check for problems receives."""

    store: Store
    now: int
    cap: int
    """The limit at which counting jobs stopped. A count that equals it means "at least this many"."""
    queues: list[QueueInfo]
    workers: list[WorkerInfo]
    """The workers that have neither exited nor been recorded as dead."""
    ended_workers: list[WorkerInfo]
    """The workers that exited or died recently, at most `LOST_WORKER_US` ago."""
    claiming: list[LiveWorker]
    """The workers that are currently taking the application's jobs."""
    open_breakers: list[BreakerRow]
    facts: ProblemFacts
    remote: RemoteTasks
    url: str
    """The store's URL with its credentials, used to check the database servers. If empty, they are not checked."""
    names_customers: bool = False
    """Whether the descriptions of problems may include customer names.

    Some users may read the system's status, but may not see its customers.
    """
    project: Path | None = None
    """The project's folder, which is searched for old SQLite databases that still contain jobs.

    Only CLI commands set this, because the folder differs between hosts.
    """

    def count(self, count: int, noun: str, nouns: str = "") -> str:
        """Format a count, as in "at least 10,000 jobs" if counting stopped at its maximum."""
        return f"{'at least ' if count >= self.cap else ''}{plural(count, noun, nouns)}"

    def jobs_wait(self, count: int) -> str:
        """Format a number of waiting jobs, for example "3 jobs wait"."""
        return self.count(count, "job waits", "jobs wait")


def read_snapshot(
    store: Store,
    url: str = "",
    cap: int = CAP,
    *,
    declared: Mapping[str, Any] | None = None,
    queues: list[QueueInfo] | None = None,
    schedules: int = MAX_SCHEDULES,
    project: Path | None = None,
) -> Snapshot:
    """Read the store's state with a few bounded queries.

    `declared` holds the app's tasks, if they are loaded. To save a query, pass `queues` if you have just read them.
    """
    insights = store.insights
    sessions = [(row, WorkerInfo.of(row)) for row in insights.sessions(LOST_WORKER_US)]
    return Snapshot(
        store=store,
        now=store.now(),
        cap=cap,
        queues=[QueueInfo.of(row) for row in insights.queues(cap)] if queues is None else queues,
        workers=[worker for _, worker in sessions if worker.ended_at is None],
        ended_workers=[worker for row, worker in sessions if worker.ended_at and not row.sends_only],
        claiming=[
            _live_worker(row, worker) for row, worker in sessions if worker.state == "live" and not row.sends_only
        ],
        open_breakers=[row for row in insights.breakers() if row.status.opened_at is not None],
        facts=insights.problem_facts(cap, schedules),
        remote=RemoteTasks(insights, declared),
        url=url,
        project=project,
    )


def _live_worker(row: SessionRow, worker: WorkerInfo) -> LiveWorker:
    # Use the database row, because `WorkerInfo` does not say whether the worker's version of Relet can run flows.
    offers = frozenset(decode_string_list(row.offers))
    return LiveWorker(worker.name, frozenset(worker.queues), frozenset(worker.tasks), offers, worker.slots, worker.held)
