"""Make `routine.enqueue()` obey the routine's option `overlap`, by triggering it instead."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, cast
from uuid import UUID

from msgspec.structs import replace

from relet.app.at_commit import AtCommit
from relet.errors import NotFound, UsageError
from relet.job.chunk import without_trace_headers
from relet.job.job import NewBatch, NewJob
from relet.store.external_tx.transactions import kind_of
from relet.store.port.values import Enqueued

if TYPE_CHECKING:
    from relet.app import App
    from relet.app.enqueue import EnqueueMixin


def could_overlap(app: EnqueueMixin, job: NewJob) -> bool:
    """Return whether this is a job of a routine whose runs must not overlap, and no declared limit prevents that."""
    if job.task not in app._exclusive_routines:
        return False
    rules = [app._declared_limits.get(name) for name, _, _ in job.options.gates]
    if job.queue == app.tasks[job.task]._spec.queue:
        declared = app._declared_queues.get(job.queue)
        rules.append(app.settings.queue_limits.get(job.queue, declared.rule if declared else None))
    return not any(rule is not None and rule.concurrency == 1 for rule in rules)


def trigger_routine(
    app: EnqueueMixin, tx: object | None, jobs: Sequence[NewJob], batches: Sequence[NewBatch]
) -> list[Enqueued]:
    """Trigger the routine. Raises UsageError if the call asks for more than the routine's own run would do."""
    job = next(job for job in jobs if could_overlap(app, job))
    routine = app._exclusive_routines[job.task]
    commit = None if tx is None else AtCommit.find(app)
    can_wait = tx is None or (commit is not None and (isinstance(tx, AtCommit) or kind_of(tx) == "django"))
    if len(jobs) > 1 or batches or not (can_wait and _is_plain_call(app, job)):
        raise UsageError(
            f"{job.task} is a routine whose runs must not overlap, which Relet cannot ensure for a job with its own "
            "arguments, options, headers or transaction. Nothing was enqueued. Call "
            f"app.routines[{routine!r}].trigger(). Or give the routine a Limit with concurrency=1, or overlap='allow'."
        )
    if commit is None:
        _trigger(cast("App", app), routine, job)
    else:
        commit.run(partial(_trigger, cast("App", app), routine, job))
    return [Enqueued(job.id, True)]


def _is_plain_call(app: EnqueueMixin, job: NewJob) -> bool:
    options = replace(job.options, trace=None, origin=None, headers=without_trace_headers(job.options.headers))
    return replace(job, options=options, trace=None) == app.tasks[job.task]._new_job(job.id, (), {})


def _trigger(app: App, routine: str, job: NewJob) -> None:
    trigger = partial(app.routines[routine].trigger, job_id=UUID(bytes=job.id))
    try:
        trigger()
    except NotFound:  # No worker has declared the routine yet.
        with app._shared_store.use() as store:
            store.put_schedule(app._declared_schedules[routine], app._audit_user(""))
        trigger()
    app._test_store.after_write([Enqueued(job.id, True)])
