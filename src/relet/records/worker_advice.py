"""Find out which kind of worker runs a task or a queue, so that advice names the right one."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from relet.job.job import options_of
from relet.records.record import decode_string_list
from relet.records.workers import NO_PID
from relet.rules.why.worker_advice import WorkerKind, worker_to_start
from relet.runtime.clock import DAY
from relet.runtime.forksafe import cached_property
from relet.store.port.rows import JobFilter, JobRow
from relet.store.port.store import Insights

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
