"""The Relet backend for Django's task framework (`settings.TASKS`)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.apps import apps
from django.core import checks
from django.db import connections
from django.utils import timezone

from relet.app.tasks.options import CallOptions
from relet.app.tasks.task import Call
from relet.contrib.django import results
from relet.contrib.django.adoption import adopt, check_options
from relet.contrib.django.framework import BaseTaskBackend, exceptions, signals
from relet.contrib.django.project import app
from relet.contrib.django.results import Arguments, as_json
from relet.errors import NotFound
from relet.formats.moment import from_at
from relet.job.job import NORMAL
from relet.store.external_tx.django import find_django_transaction


class Backend(BaseTaskBackend):
    """A Django task backend that runs tasks as Relet jobs.

    Its OPTIONS setting holds default task options, such as `retry`. The `@policy` decorator overrides them for one
    task.
    """

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        check_options(f"TASKS[{alias!r}]['OPTIONS']", self.options)

    def validate_task(self, task: Any) -> None:
        """Validate a task and register it with the Relet App. Django calls this for every task that is declared."""
        super().validate_task(task)
        adopt(task, type(self), self.options)

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        """Enqueue a job, inside the current `atomic()` block if there is one, and return its `TaskResult`.

        Raises TypeError if the arguments do not match the function's signature or cannot be encoded as JSON. It can
        also raise any error of Relet's `Task.enqueue`.
        """
        self.validate_task(task)
        arguments = Arguments(as_json(args), as_json(kwargs))
        relet_task = app.task_of(task)
        relet_task._codec.signature.bind(*arguments.args, **arguments.kwargs)
        now = from_at(app.clock.now())
        relet_task = relet_task.options(**self._call_options(task, arguments))
        with app._test_store.holding_inline_run():  # Django sends `task_enqueued` before the task starts.
            job = app._enqueue_call(Call(relet_task, tuple(arguments.args), dict(arguments.kwargs)))
        result = results.set_fields(results.ready_result(task, job.id, now, arguments), backend=self.alias)
        connection: Any = None
        if job.in_transaction:
            connection = app._implicit_transaction() or find_django_transaction(
                lambda: app._transaction_writer.location
            )
        # Django does not support on_commit in manually managed transactions.
        if connection is not None and connection.in_atomic_block:
            connection.on_commit(UncommittedResult(result))
        signals.task_enqueued.send(type(self), task_result=result)
        if app._test_store.run_inline() and not job.in_transaction:
            result.refresh()
        return result

    def _call_options(self, task: Any, arguments: Arguments) -> CallOptions:
        tags: dict[str, str] = {}
        if arguments.kwargs.keys() & results.positional_names(task.module_path)[len(arguments.args) :]:
            tags[results.POSITIONAL_COUNT_TAG] = str(len(arguments.args))
        if self.alias != app.adopted[task.module_path].backend:
            tags[results.BACKEND_TAG] = self.alias
        run_after = task.run_after
        if run_after is not None and timezone.is_naive(run_after):  # Datetimes are naive when USE_TZ is False.
            run_after = timezone.make_aware(run_after, timezone.get_default_timezone())
        if run_after is not None:
            tags[results.RUN_AFTER_TAG] = run_after.isoformat()
        return {
            "queue": task.queue_name,
            "priority": int(task.priority) + NORMAL,
            "at": run_after,
            "tags": tags or None,
        }

    def get_result(self, result_id: str) -> Any:
        """Return the `TaskResult` of a job.

        Raises TaskResultDoesNotExist if the job is unknown, or was deleted after its retention period.
        """
        try:
            job = app.job(UUID(str(result_id)))
        except ValueError:
            raise exceptions.TaskResultDoesNotExist(result_id) from None
        # A job in the outbox cannot be in the store before the commit, and a lookup would wait for it.
        if app._databases and (uncommitted := _find_uncommitted_result(str(job.id))):
            return uncommitted
        try:
            info = job.info()
        except NotFound:
            if uncommitted := _find_uncommitted_result(str(job.id)):
                return uncommitted
            raise exceptions.TaskResultDoesNotExist(result_id) from None
        if info.task not in app.adopted:
            raise exceptions.TaskResultDoesNotExist(f"{result_id}: {info.task} is not a Django task in this process.")
        return results.stored_result(info, job.attempts if info.claims else ())

    def check(self, **_kwargs: Any) -> list[checks.CheckMessage]:
        """Report an error if INSTALLED_APPS lacks `relet.contrib.django`, which provides the tables and the worker."""
        if apps.is_installed("relet.contrib.django"):
            return []
        hint = 'Add "relet.contrib.django" to INSTALLED_APPS.'
        return [checks.Error(f"TASKS[{self.alias!r}] uses Relet, but its app is not installed.", hint, id="relet.E002")]


@dataclass(frozen=True)
class UncommittedResult:
    """Keeps the `TaskResult` of a job whose enqueuing transaction has not committed yet.

    The backend's `get_result` cannot read such a job from the store. This object is therefore registered as an
    `on_commit` callback, which Django keeps until the commit or rollback. `get_result` searches those callbacks.
    """

    result: Any

    def __call__(self) -> None:
        """Do nothing. This object is stored in Django's list of `on_commit` callbacks, so it must be callable."""


def _find_uncommitted_result(result_id: str) -> Any:
    for connection in connections.all(initialized_only=True):
        for _, callback, *_ in connection.run_on_commit:
            if isinstance(callback, UncommittedResult) and callback.result.id == result_id:
                return callback.result
    return None
