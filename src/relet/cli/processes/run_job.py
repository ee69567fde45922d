"""`relet run --job`: prepare a call of a task with what a dead or cancelled job has stored."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from relet.app import App
from relet.app.tasks.awaitables import with_awaited_result
from relet.app.tasks.hooks import wrap_in_hooks
from relet.app.tasks.run_now import DetachedRun, RecordingBackend, Trial, run_detached
from relet.app.tasks.task import AnyTask
from relet.codec import with_input
from relet.context.context import Context
from relet.context.run_info import ParentResult, RunInfo
from relet.errors import Refused
from relet.formats.envelope import require_decrypted
from relet.formats.ids import id_text
from relet.job.job import options_of
from relet.job.repeat_keys import repeat_key
from relet.job.state import State
from relet.operations.selection import require_job
from relet.operations.short_ids import resolve_job_id
from relet.rules.limits.customer import customer_of
from relet.store.port.rows import JobRow
from relet.store.port.store import Store
from relet.work.runs import checkpoints


def require_failed_job(store: Store, job_id: str) -> JobRow:
    """Return the job. Raises NotFound, or Refused unless it is dead or cancelled."""
    row = require_job(store, resolve_job_id(store, job_id))
    if row.state not in (State.DEAD, State.CANCELLED):
        raise Refused(
            f"Job {id_text(row.id)} is in the state {row.state}, so a call would do its work twice. Only a dead or "
            f"cancelled job can be run this way. Nothing was run. See the job: relet jobs show {id_text(row.id)}"
        )
    return row


def prepare_call(app: App, task: AnyTask, row: JobRow) -> Callable[[], Trial[Any]]:
    """Return a function that calls the task as this job, and stores nothing. Raises PayloadError and Refused.

    The call has the job's id and idempotency key, so that a service recognizes it. It has the job's headers and the app's
    `around_run` hooks, which may choose its tenant.
    """
    arguments = _stored_arguments(app, task, row)
    task._codec.decode_args(arguments)
    options = options_of(row.options)
    info = RunInfo(
        row.id,
        epoch=1,
        task=row.task,
        queue=row.queue,
        worker="none",
        tags=options.tags,
        gates=options.gates,
        fired=options.fire,
        prices=app.prices,
        headers=options.headers,
        customer=customer_of(options),
        idempotency_key=repeat_key(options, row.args),
    )
    run = DetachedRun(task.name, app.clock, app.ids, app.prices)
    run.backend = _StoredJobBackend(app, row.id)
    run.context = Context(info, run.backend)
    body = task._direct_fn if task.is_async else with_awaited_result(task._direct_fn)
    fn = wrap_in_hooks(body, task._hooks.of(task), is_async=task.is_async)
    return partial(run_detached, fn, task._takes_context, task._codec, arguments, run)


def _stored_arguments(app: App, task: AnyTask, row: JobRow) -> str:
    """Return the job's arguments as JSON, with the previous result if the job is part of a chain."""
    arguments = require_decrypted(row.args, f"The arguments of job {id_text(row.id)}")
    shape = options_of(row.options).input
    first = task._codec.input_parameter
    if shape is None or first is None:
        return arguments
    # A job that has started was meant to run with what its parents left, even if one of them failed.
    if row.epoch or all(parent.succeeded for parent in app._parent_results(row.id)):
        with suppress(IndexError):
            return with_input(arguments, first, shape, app._stored_parent_results(row.id))
    raise Refused(
        f"Job {id_text(row.id)} takes the previous result of its chain, and there is none. Nothing was run. Give all "
        f"arguments yourself: relet run {task.name} NAME=VALUE"
    )


class _StoredJobBackend(RecordingBackend):
    """Gives the call the job's `ctx.parents`, and the checkpoint from which a retry would continue."""

    def __init__(self, app: App, job_id: bytes) -> None:
        super().__init__(app.clock)
        self._app = app
        self._job_id = job_id

    def parents(self) -> list[ParentResult]:
        return self._app._parent_results(self._job_id)

    def load_checkpoint(self, key: str) -> str | None:
        return super().load_checkpoint(key) or checkpoints.load(self._app, self._job_id, key)
