"""A snapshot of the store's state, which is read once and shared by all checks for problems."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from relet.formats.duration import format_us, to_us
from relet.formats.moment import from_at
from relet.job.state import State
from relet.operations.problems.failure_groups import FailureGroups
from relet.operations.problems.kinds import Problem
from relet.records.formatting import plural
from relet.records.queues import CAP, QueueInfo
from relet.records.record import decode_string_list
from relet.records.workers import WorkerAdvice, WorkerInfo
from relet.rules.monitoring.alerts import DEFAULT_ALERT_AFTER_US
from relet.rules.monitoring.blocked_loop import BlockedLoop
from relet.rules.monitoring.health import CRITICAL_JOBS, Loss, Outcomes, lasting_errors
from relet.rules.monitoring.run_conditions import LiveWorker, serves
from relet.rules.monitoring.run_stats import RunCounters
from relet.rules.monitoring.uptime import CLEAN_EXITS
from relet.rules.schedules.schedule import Mode
from relet.rules.webhooks import webhook
from relet.runtime.clock import HOUR, MINUTE
from relet.runtime.forksafe import cached_property
from relet.store.external_tx.application import ApplicationDatabase
from relet.store.port.problems import ProblemFacts, RunningJob, WorkerExit
from relet.store.port.rows import BreakerRow, JobFilter, JobRow, SessionRow
from relet.store.port.store import Store
from relet.store.port.webhooks import WebhookQueue

LOST_WORKER_US = 15 * MINUTE
"""How long a worker's death stays on the list of problems."""
FORGOTTEN_PAUSE_US = HOUR
"""How long a pause with a reason, but without an end, may hold jobs before it is a warning."""
BLOCKED_LOOP_US = MINUTE
"""How long an event loop must be blocked to be listed, unless `alert_after` is shorter."""
MAX_SCHEDULES = 200
MAX_RUNS = 5_000
MAX_SEARCHED_TASKS = 3
MAX_SEARCHED_JOBS = 5_000


class Snapshot(msgspec.Struct, dict=True):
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
    departures: list[tuple[int, LiveWorker]]
    """What each of the `ended_workers` could run, with the time at which it was last seen."""
    open_breakers: list[BreakerRow]
    facts: ProblemFacts
    advice: WorkerAdvice
    url: str
    """The store's URL with its credentials, used to check the database servers. If empty, they are not checked."""
    alert_after_us: int
    """The setting `alert_after`."""
    names_customers: bool = False
    """Whether problems may name customers. Some users may read the status, but may not see the customers."""
    locked_out: Sequence[WorkerInfo] = ()
    """The live workers that have not been able to write for a whole lease, because the SQLite file is locked."""
    project: Path | None = None
    """The project's folder, which is searched for old SQLite databases that still contain jobs.

    Only CLI commands set this, because the folder differs between hosts.
    """
    databases: Sequence[ApplicationDatabase] = ()
    """The application's databases that have an outbox, if this process has loaded the app."""
    hidden_task: str = ""
    """The task whose jobs the checks ignore. See `without_deliveries`."""

    @cached_property
    def runs(self) -> list[RunningJob]:
        """The running jobs, the earliest claimed first. They are read only if a check needs them."""
        runs = self.store.insights.running_jobs(MAX_RUNS)
        return [run for run in runs if run.task != self.hidden_task]

    @cached_property
    def blocked_loops(self) -> list[BlockedLoop]:
        """The blocks of event loops that have lasted long enough to be listed."""
        listed_at = self.now - min(BLOCKED_LOOP_US, self.alert_after_us)
        return [loop for loop in self.store.blocked_loops() if loop.since_at <= listed_at] if self.workers else []

    @cached_property
    def webhook_queue(self) -> WebhookQueue:
        """The ready jobs in the queue of Relet's deliveries, which a team may use too."""
        has_ready = any(queue.name == webhook.QUEUE and queue.ready for queue in self.queues)
        return self.store.insights.webhook_queue(self.cap) if has_ready else WebhookQueue()

    def without_deliveries(self) -> Snapshot:
        """Return the state in which a team's own queue `webhooks` is judged, without Relet's deliveries and senders.

        If the team has no such queue, nothing is left out, so that a stall of the deliveries is still found.
        """
        own = self.webhook_queue.others
        activity = [row for row in self.facts.activity if row.task != webhook.TASK]
        if own is None and not any(row.queue == webhook.QUEUE for row in activity):
            return self

        def own_part(queue: QueueInfo) -> QueueInfo:
            if queue.name != webhook.QUEUE or self.webhook_queue.deliveries is None:
                return queue
            if queue.paused_at and own is None:  # A forgotten pause is worth reporting for the deliveries alone.
                return queue
            return replace(queue, ready=own.jobs if own else 0, oldest_ready_at=own and from_at(own.oldest_at))

        return replace(
            self,
            queues=[own_part(queue) for queue in self.queues],
            workers=[worker for worker in self.workers if not worker.sends_only],
            facts=self.facts._replace(activity=activity),
            hidden_task=webhook.TASK,
        )

    @cached_property
    def failures(self) -> FailureGroups:
        """The dead letters and the jobs that are being retried, grouped by cause."""
        has_failures = self.facts.dead or self.facts.retrying or self.facts.retrying_later
        muted = {row.cause for row in self.store.insights.muted()} if has_failures else set[str]()
        return FailureGroups(self.facts, muted, self.mostly_failing, by_task=self.store.encryption is not None)

    @cached_property
    def mostly_failing(self) -> dict[str, Loss]:
        """The tasks that have retried several jobs for `alert_after`, and of which four in five runs keep failing."""
        retried = Counter(job.task for job in self.facts.retrying if not self.is_recent(job.first_failed_at))
        tasks = (task for task in self.facts.losing_tasks if retried[task] >= CRITICAL_JOBS)
        return {task: loss for task in tasks if (loss := lasting_errors(self.outcomes(task), self.alert_after_us))}

    @cached_property
    def recent_successes(self) -> list[JobRow]:
        """The newest succeeded jobs. The tasks that fail most are searched separately, because busier ones hide them."""
        insights = self.store.insights
        succeeding = {row.task for row in self.facts.activity if row.succeeded_at}
        tasks = [task for task in self.facts.losing_tasks if task in succeeding][:MAX_SEARCHED_TASKS]
        least = insights.window(None, MAX_SEARCHED_JOBS, State.SUCCEEDED)
        searches = (JobFilter(state=State.SUCCEEDED, task=task, least=least) for task in (None, *tasks))
        return list({job.id: job for search in searches for job in insights.jobs(search)}.values())

    @cached_property
    def endless_tasks(self) -> set[str]:
        """The tasks of continuous routines, whose jobs are meant to run forever."""
        return {row.definition.task for row in self.facts.schedules if row.definition.mode is Mode.CONTINUOUS}

    @cached_property
    def run_totals(self) -> dict[tuple[str, str], RunCounters]:
        """The statistics of all time, by queue and task. They are read only if a run seems to hang."""
        return {(row.queue, row.task): row.figure for row in self.store.insights.run_stats_totals()}

    @cached_property
    def last_exits(self) -> list[WorkerExit]:
        """How the most recent workers have ended. This is read only if a queue with a `max_wait` has no worker."""
        return self.store.insights.last_exits()

    def may_wait_for_worker(self, queue: str, since_at: int) -> bool:
        """Return whether it is too early to alert about work that has had no worker since a time.

        That takes `alert_after`, or the queue's `max_wait` if its last worker was a burst worker that exited cleanly.
        A worker that was killed since then is still among `workers`, because no other has recorded its death.
        """
        max_wait_us = next((max_wait_us_of(one) for one in self.queues if one.name == queue), None)
        if max_wait_us and not any(serves(worker.queues, queue) for worker in self.workers if not worker.sends_only):
            last = next((one for one in self.last_exits if serves(one.queues, queue)), None)
            if last and last.is_burst and last.cause in CLEAN_EXITS:
                return self.now - since_at <= max_wait_us
        return self.is_recent(since_at)

    def warn_if_forgotten(self, pause: Problem, held_at: int) -> Problem:
        """Turn the note about a pause without an end into a warning, if it has held jobs since `held_at` for too long."""
        if self.now - held_at < FORGOTTEN_PAUSE_US:
            return pause
        what = f"{pause.what}; it has no end, and has held jobs for {format_us(self.now - held_at)}"
        return replace(pause, severity="warning", what=what, advisory=True)

    def outcomes(self, task: str) -> list[Outcomes]:
        """Read how a task's jobs have ended in the last day, oldest first."""
        return self.store.insights.task_outcomes(task, [row.queue for row in self.facts.activity if row.task == task])

    def is_recent(self, at: int) -> bool:
        """Return whether less than the setting `alert_after` has passed since a time."""
        return self.now - at < self.alert_after_us

    def is_working(self, run: RunningJob) -> bool:
        """Return whether a run has recently started or reported progress, or is within its timeout."""
        return self.is_recent(run.progress_at) or self.now - run.claimed_at < (run.timeout_us or 0)

    def last_run_at(self, queue: str, task: str = "") -> int:
        """Return when a run of this queue, or of one task in it, last ended. The result is 0 if none ever has."""
        times = (row.ran_at for row in self.facts.activity if row.queue == queue and task in ("", row.task))
        return min(self.now, max(times, default=0))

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
    alert_after_us: int = DEFAULT_ALERT_AFTER_US,
    databases: Sequence[ApplicationDatabase] = (),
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
        departures=[
            (row.renewed_at, _live_worker(row, worker))
            for row, worker in sessions
            if worker.ended_at and not row.sends_only
        ],
        locked_out=[worker for row, worker in sessions if row.waits_for_lock and not row.sends_only],
        open_breakers=[row for row in insights.breakers() if row.status.opened_at is not None],
        facts=insights.problem_facts(cap, schedules),
        advice=WorkerAdvice(insights, declared),
        url=url,
        alert_after_us=alert_after_us,
        project=project,
        databases=databases or databases_of(declared or {}),
    )


def max_wait_us_of(queue: QueueInfo) -> int | None:
    """Return how long a queue's jobs may wait, if it says so."""
    return to_us(queue.max_wait, name="max_wait") if queue.max_wait else None


def databases_of(tasks: Mapping[str, Any]) -> Sequence[ApplicationDatabase]:
    """Return the databases that the app of these tasks has named."""
    return next((task.app._databases for task in tasks.values()), ())


def _live_worker(row: SessionRow, worker: WorkerInfo) -> LiveWorker:
    # Use the database row, because `WorkerInfo` does not say whether the worker's version of Relet can run flows.
    offers = frozenset(decode_string_list(row.offers))
    return LiveWorker(worker.name, frozenset(worker.queues), frozenset(worker.tasks), offers, worker.slots, worker.held)
