"""Records for worker processes and the leases that they hold, and advice on which kind of worker to start."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any
from uuid import UUID

from msgspec import field

from relet.formats.moment import from_at_or_none
from relet.job.job import options_of
from relet.job.requirements import is_internal
from relet.records.record import Record, RedactedText, decode_string_list
from relet.rules.monitoring import run_conditions
from relet.rules.webhooks.webhook import is_sender
from relet.rules.why.words import WorkerKind, worker_to_start
from relet.runtime.clock import DAY, SECOND
from relet.runtime.forksafe import cached_property
from relet.store.port.rows import JobFilter, JobRow, LeaseRow, SessionRow
from relet.store.port.store import Insights
from relet.store.port.values import Reclaimed

NO_PID = 0
"""The placeholder process id that is stored for a remote worker. See `WorkerInfo.pid`."""

_STATE_BY_REQUEST = {"drain": "draining", "stop": "stopping"}


class WorkerInfo(Record, frozen=True):
    """One worker process, which may be running or may have exited.

    A worker gets a new id each time it starts, even if its name stays the same. In JSON, that id is called `session`.
    """

    id: UUID = field(name="session")
    name: str = field(name="worker")
    host: str
    pid: int
    """The process id. It is 0 for a remote worker, which connects over HTTP. `host` then names the server that it uses.
    """
    queues: tuple[str, ...]
    """The queues that the worker serves. Empty means all queues."""
    tasks: tuple[str, ...]
    offers: tuple[str, ...]
    """The worker's capabilities, such as a GPU, from its setting `offers`."""
    slots: int
    """The maximum number of jobs that the worker runs at once."""
    tier: int
    """The worker's setting `tier`. Above 0, the worker takes only jobs that other workers have left waiting."""
    seat: str
    """The name of the worker's failover group, in which one worker runs jobs and the others stand by. Empty if none."""
    seat_rank: int
    """The worker's rank in its failover group. The lowest number is preferred as the active worker."""
    seat_holder: str
    """The name of the worker that runs the jobs of this worker's failover group, or empty if there is none."""
    standby: bool
    """Whether this worker is a spare that runs no jobs, because another worker of its failover group is the active one.
    """
    version: str
    live: bool
    """Whether the worker is alive: it has not exited, and it has renewed its lease in time by the database's clock."""
    held: int = field(name="running")
    """The number of jobs that the worker is running now."""
    done: int
    """The number of job runs that the worker has completed since it started.

    This count and `failed` are at most a second old. The memory use (`rss_bytes`) can be older, because it is updated
    only with each heartbeat.
    """
    failed: int
    rss_bytes: int
    started_at: datetime
    renewed_at: datetime
    """The time of the worker's last heartbeat."""
    ended_at: datetime | None
    end_cause: RedactedText | None
    asked: str
    """The shutdown that was requested of the worker: "" (none), "drain" or "stop"."""
    state: str = ""
    """The state: "live", "standby" (another worker of its group is active), "draining", "stopping", "lapsed" (its lease
    expired, and its jobs are waiting to be requeued) or "ended".
    """
    cpu_seconds: float = 0.0
    """The CPU time that the worker's process has used."""
    turned_at: datetime | None = None
    """The time at which the worker last polled for jobs."""
    lease_seconds: float = 0.0

    @classmethod
    def of(cls, row: SessionRow) -> WorkerInfo:
        """Build the record from a store row."""
        return cls._from(
            row,
            name=row.worker,
            queues=tuple(decode_string_list(row.queues)),
            tasks=tuple(decode_string_list(row.tasks)),
            offers=tuple(offer for offer in decode_string_list(row.offers) if not is_internal(offer)),
            seat_holder=row.holder,
            asked=row.verb,
            state=_state(row),
            cpu_seconds=row.cpu_us / SECOND,
            turned_at=from_at_or_none(row.turned_at or None),
            lease_seconds=row.lease_us / SECOND,
        )

    @property
    def sends_only(self) -> bool:
        """Whether this is a worker that Relet has started only to send webhooks."""
        return is_sender(self.tasks)

    def serves(self, queue: str) -> bool:
        """Return whether the worker currently claims jobs from this queue."""
        return self.state == "live" and run_conditions.serves(self.queues, queue)


def _state(row: SessionRow) -> str:
    if row.ended_at is not None:
        return "ended"
    if not row.live:
        return "lapsed"
    return _STATE_BY_REQUEST.get(row.verb, "standby" if row.standby else "live")


class LeaseInfo(Record, frozen=True):
    """A job that a worker is running now, with the details of its lease (the worker's time-limited right to run it)."""

    job_id: UUID = field(name="id")
    task: str
    queue: str
    claim: int
    """Which run of the job this is: 1 the first time that a worker picked the job up, then 2, and so on."""
    worker: str
    claimed_at: datetime
    locked_until: datetime
    """The time at which the lease expires, unless the worker renews it."""
    expired: bool
    progress: float | None = field(name="percent")
    """The percentage that the job last reported with `ctx.progress`."""
    message: RedactedText | None
    """The message that the job last reported with `ctx.progress`."""
    session: UUID | None = None
    """The id of the worker process that is running the job."""
    attempts: int = field(default=0, name="failed_attempts")
    waits_for_lock: bool = False
    """Whether the worker cannot renew the lease, because the SQLite file is locked. The lease then outlasts its end."""

    @classmethod
    def of(cls, row: LeaseRow) -> LeaseInfo:
        """Build the record from a store row."""
        return cls._from(
            row,
            claim=row.epoch,
            expired=bool(row.expired),
            progress=row.percent,
            session=UUID(bytes=row.session_id),
            attempts=row.attempt,
        )


class RecoveredWorker(Record, frozen=True):
    """A worker that stopped sending heartbeats, so that Relet took its running jobs away from it.

    The record says how many of those jobs were put back in the queue, failed permanently, or were cancelled.
    """

    id: UUID = field(name="session")
    worker: str
    returned: int
    """The number of jobs that were put back in the queue."""
    dead: int
    cancelled: int

    @classmethod
    def of(cls, row: Reclaimed) -> RecoveredWorker:
        """Build the record from the store's result of taking back a lost worker's jobs."""
        return cls(UUID(bytes=row.session_id), row.worker, row.returned, row.dead, row.cancelled)


class BurstSummary(Record, frozen=True):
    """The final report of `relet worker --burst`, which exits when no job is due.

    It counts the jobs that were run and the jobs that are left.
    """

    complete: bool
    """False if a signal or a command stopped the worker before it had run everything that was due."""
    seconds: float
    succeeded: int
    retried: int
    """The number of runs that failed and whose job was scheduled for a retry."""
    dead: int
    """The number of jobs that failed permanently in this worker."""
    cancelled: int
    ready: int
    """The number of jobs that are due, but that this worker could not run, for example because of a pause."""
    scheduled: int
    waiting: int
    running: int
    """The number of jobs that were still running on other workers when this worker finished."""
    paused_queues: tuple[str, ...]
    """The paused queues that have ready jobs."""
    next_due_at: datetime | None
    """The earliest time at which a job or periodic task is due, in any queue.

    This time can be in the past, if it arrived while the worker was running.
    """


# ── Advice on which worker to start ──


RECENT_SESSIONS_US = 7 * DAY
NEWEST_JOBS = 20


class WorkerAdvice:
    """Advice on which worker to start. `declared` holds the app's tasks, if this process has loaded them."""

    def __init__(self, insights: Insights, declared: Mapping[str, Any] | None = None) -> None:
        self._insights = insights
        self._declared: Mapping[str, Any] = declared or {}

    def kind_for(self, task: str = "", job: JobRow | None = None) -> WorkerKind:
        """Return the kind of worker for a task, or for the store's work in general.

        The task's definition decides if it is loaded. Otherwise the task is remote if its latest worker was, and it is
        Celery's if `job` is. Without a `job`, the store's newest jobs stand in for it.
        """
        if task in self._declared:
            spec = self._declared[task]._spec
            is_remote, is_celery = spec.executor == "remote", spec.is_adapted
        else:
            is_remote = bool(task) and self._remote_tasks.get(task, False)
            is_celery = self._has_celery_jobs if job is None else _is_celery_job(job)
        return WorkerKind.REMOTE if is_remote else WorkerKind.CELERY if is_celery else WorkerKind.RELET

    def worker_for(self, queue: str = "", task: str = "") -> str:
        """Return the command or the description of the worker for a task, or else for the queue's first job."""
        job = None
        if queue and not task:
            for first in self._insights.queue_head(queue, 1):
                task, job = first.task, self._insights.job(first.id)
        return worker_to_start(self.kind_for(task, job), queue, task)

    def remedy(self, queue: str = "", task: str = "") -> str:
        """Return advice that can stand alone: the command, or a phrase such as "start your Celery worker"."""
        worker = self.worker_for(queue, task)
        return worker if worker == worker_to_start(WorkerKind.RELET, queue) else f"start {worker}"

    @cached_property
    def _remote_tasks(self) -> dict[str, bool]:
        rows = reversed(self._insights.sessions(RECENT_SESSIONS_US))
        return {name: row.pid == NO_PID for row in rows for name in decode_string_list(row.tasks)}

    @cached_property
    def _has_celery_jobs(self) -> bool:
        return any(map(_is_celery_job, self._insights.jobs(JobFilter(limit=NEWEST_JOBS))))


def _is_celery_job(job: JobRow) -> bool:
    return options_of(job.options).external_id is not None
