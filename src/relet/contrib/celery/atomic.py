"""The option `atomic` of a Celery task.

The transaction surrounds the task's function inside Celery's tracer. A repeated run therefore stores the saved result,
and continues its canvas with it.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Callable
from typing import Any, NoReturn

import msgspec

from relet.app.tasks.atomic import (
    ReceiptKey,
    call_atomically,
    checked_database,
    is_atomic_attribute,
    is_isolation_attribute,
    with_copied_arguments,
)
from relet.app.tasks.awaitables import is_async
from relet.contrib.celery.atomic_next_steps import NextSteps, give_links_stable_ids
from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.history import has_backend
from relet.contrib.celery.run import CURRENT_RUN, TaskCall
from relet.errors import UsageError
from relet.formats.ids import id_text
from relet.introspection.celery import (
    exceptions,
    intercept_replace,
    registry,
    replace_sends_on_commit,
    serialization,
    wrap_task_function,
)
from relet.job.outcome import Snooze
from relet.store.connections.current import RUNNING
from relet.store.external_tx.application import atomic_transaction
from relet.store.external_tx.run_session import RunSession
from relet.store.port.run_locks import RunMark

_IGNORED = "null"
"""The saved result of a task that has raised `Ignore`."""


class Postponed(exceptions.Reject, exceptions.Ignore):
    """Requeues a task that has not run. Celery's tracer sees a `Reject`, and `autoretry_for` lets an `Ignore` pass."""


class TaskRegistry(registry.TaskRegistry):
    """Celery's registry of tasks, which makes a task atomic as soon as it is declared, for direct calls too."""

    def __setitem__(self, name: str, task: Any) -> None:
        make_atomic(task)
        replace_sends_on_commit(task, _send_on_commit)
        super().__setitem__(name, task)  # pyright: ignore[reportUnknownMemberType]  Celery has no type hints


def _send_on_commit(task: Any, method: str, /, *args: Any, **kwargs: Any) -> Any:
    """Stand for `delay_on_commit`. An atomic task sends in its transaction, as a crash would lose a later message."""
    if atomic_transaction() is None:
        return getattr(task.__class__, f"{method}_on_commit")(task, *args, **kwargs)
    getattr(task, method)(*args, **kwargs)
    return None


def make_atomic(task: Any) -> None:
    """Wrap the task's function if it has the attribute `atomic`. This may be repeated."""
    if not getattr(task, "atomic", False) or "relet_function" in vars(task):
        return
    task.relet_function = task.run
    wrap_task_function(task, _call)


def check_atomic(bridge: Bridge, task: Any) -> None:
    """Prepare a task for a worker. Raises DefinitionError if its option `atomic` is invalid."""
    make_atomic(task)  # `task_annotations` may have set the attribute.
    if "relet_function" in vars(task) and is_atomic_attribute(task.atomic):
        checked_database(task.name, task.atomic, bridge.app._databases, is_async=is_async(task.relet_function))
        task.acks_late = task.reject_on_worker_lost = True
        intercept_replace(task, _refuse_replace)


def _call(task: Any, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    app = task.app.relet
    if not is_atomic_attribute(task.atomic):
        return function(*args, **kwargs)
    database = checked_database(task.name, task.atomic, app._databases, is_async=False)
    call = CURRENT_RUN.get(None)
    is_own_job = (
        call is not None and call.claim.task == task.name and not (task.request.is_eager or atomic_transaction())
    )
    run = _Run(task, call) if call is not None and is_own_job else None

    is_serializable = is_isolation_attribute(getattr(task, "isolation", None))
    called = with_copied_arguments(function) if is_serializable and is_own_job else function

    def until_commit() -> Any:
        try:
            value = called(*args, **kwargs)
        except exceptions.Ignore as ignore:
            return ignore
        if run is not None and run.call.has_retried:  # `retry(throw=False)` must roll back too.
            raise value if isinstance(value, exceptions.Retry) else exceptions.Retry()
        return value

    try:
        value = call_atomically(app, database, run, until_commit, is_serializable=is_serializable)
    except Snooze as snooze:
        raise Postponed(snooze.reason, requeue=True) from snooze
    except exceptions.Retry as retry:
        # Only a job holds a retry back. On the old broker's worker, the rollback has just discarded its message.
        if call is None and retry.sig is not None and not retry.is_eager:
            retry.sig.apply_async()
        raise
    if isinstance(value, exceptions.Ignore):
        raise value
    if run is not None:
        give_links_stable_ids(task, run.call.claim.job_id)
        run.call.next_steps = run.call.next_steps or NextSteps(run.call.claim.job_id)
    return value


class _Run:
    """The `AtomicRun` of a Celery task. Its result is saved with Celery's serializer, as a backend would save it."""

    streamed_text = ""

    def __init__(self, task: Any, call: TaskCall) -> None:
        self.call = call
        self.receipt_key = ReceiptKey(id_text(call.claim.job_id), call.claim.job_id)
        self.claim = claim = call.claim
        # Celery's own worker has no such run, and uses the app's settings.
        max_silence_us = getattr(RUNNING.get(None), "host", task.app.relet.settings).max_silence_us
        self.mark = RunMark(claim.job_id, self.receipt_key.idempotency_key, claim.epoch, 0, max_silence_us)
        self.atomic_session: RunSession | None = None
        self._task = task

    def encode_result(self, value: Any) -> str:
        if isinstance(value, exceptions.Ignore):
            return _IGNORED
        task = self._task
        is_stored = has_backend(task) and not task.ignore_result
        # Celery lets a task return anything, such as a model, if nothing receives it.
        kept = value if is_stored or task.request.chain or task.request.callbacks or task.request.chord else None
        content_type, encoding, data = serialization.dumps(
            task.backend.prepare_value(kept), task.app.conf.result_serializer
        )
        text = b64encode(data.encode() if isinstance(data, str) else data).decode()
        return msgspec.json.encode([content_type, encoding, text]).decode()

    def decode_result(self, result: str) -> Any:
        if result == _IGNORED:
            return exceptions.Ignore()
        content_type, encoding, data = msgspec.json.decode(result)
        accepted = serialization.prepare_accept_content({self._task.app.conf.result_serializer})
        return serialization.loads(b64decode(data), content_type, encoding, accept=accepted)

    def begin_commit(self) -> None:
        if self.call.must_stop:
            raise Snooze(0, "the run was asked to stop before its commit")  # Any other error would count as a failure.

    def begin_rerun(self) -> None:
        self.begin_commit()

    def replace_stream(self, text: str) -> None:
        """Do nothing, because a Celery task has no stream."""

    def confirm_commit(self, result: str) -> None:
        """Do nothing. The job must not succeed before Celery has stored the result and continued the canvas."""


def _refuse_replace(*_args: object, **_kwargs: object) -> NoReturn:
    raise UsageError(
        "An atomic task cannot call replace(), because a repeated run would not send the replacement. Its writes were "
        "rolled back. Call replace() in a task that is not atomic, or use a chain."
    )
