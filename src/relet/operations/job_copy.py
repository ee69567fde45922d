"""Copy a stored job, to run it again or to restore it after a cancellation.

A copy keeps the arguments and options of the original enqueue. It loses the original's links to a batch, schedule or
flow, and any state that was added after the enqueue.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from relet.errors import Refused, UsageError
from relet.job.envelope import needs_for, require_decrypted
from relet.job.job import NewJob, options_of
from relet.job.steps import FOREVER_US
from relet.records.record import decode_string_list
from relet.store.port.rows import JobRow

NOT_COPIED: Mapping[str, Any] = {
    "batch": None,
    "fire": None,
    "flow": None,
    "admitted": (),
    "lifted_us": None,
    "backdated_us": 0,
    "false_starts": 0,
    "copied_by": None,
}
"""The fields of `Options` that a copy does not inherit, with the values that it gets instead."""


def copy_of(row: JobRow, copy_id: bytes) -> NewJob:
    """Return a copy of the job that is due at once. Its expiry and deadline count from its own enqueue.

    Raises Refused if the job's arguments cannot be decrypted, or if a chain supplies one of them.
    """
    args = require_decrypted(row.args, "The arguments")
    options = replace(options_of(row.options), **NOT_COPIED)
    if options.input is not None:
        raise Refused(
            "This job cannot be copied: it takes the previous result of its chain as an argument, and a copy would "
            "not be part of that chain. Nothing was enqueued. Retry the job if it is dead, or enqueue the chain "
            "again."
        )
    # This job was restored after a cancellation, and `restored_copy_of` turned off its expiry.
    if options.expires_us == FOREVER_US:
        options = replace(options, expires_us=None)
    needs = needs_for(args, decode_string_list(row.needs))
    return NewJob(copy_id, row.task, row.queue, row.priority, args, options, needs)


def restored_copy_of(row: JobRow, copy_id: bytes, run_at: int | None, now: int) -> NewJob:
    """Return a copy that takes the place of a cancelled job, and is due at `run_at`.

    It expires and reaches its deadline at the same moments as the original would have.
    """
    copy = copy_of(row, copy_id)
    original = options_of(row.options)
    age_us = max(0, now - row.created_at)
    options = replace(
        copy.options,
        backdated_us=original.backdated_us + age_us,
        lifted_us=None if original.lifted_us is None else original.lifted_us - age_us,
        # A job that has started once no longer expires.
        expires_us=FOREVER_US if row.starts else original.expires_us,
    )
    return replace(copy, options=options, run_at=run_at)


def with_declaration(copy: NewJob, task: Any) -> NewJob:
    """Update a job's copy with the shared limits and time limits that its task's code declares now.

    Enqueuing the copy never replaces or changes another job that has the same unique key.
    """
    declared = _as_declared(copy, task)
    return replace(
        copy,
        options=replace(copy.options, gates=declared.options.gates, searchable=declared.options.searchable),
        on_conflict="raise" if declared.on_conflict == "raise" else "existing",
        expires_us=task.spec.expires_us,
        deadline_us=task.spec.deadline_us,
    )


def with_arguments(copy: NewJob, args: str, task: Any | None) -> NewJob:
    """Give a job's copy new arguments, and recompute the keys that depend on them, such as its unique key.

    `task` is None if its code is not loaded. The old unique key is never kept. Otherwise, a later enqueue with the old
    arguments could be dropped as a duplicate.
    """
    if task is None:
        return replace(copy, args=args, options=replace(copy.options, unique=None))
    declared = _as_declared(replace(copy, args=args), task)
    derived = declared.options
    options = replace(copy.options, unique=derived.unique, gates=derived.gates, searchable=derived.searchable)
    if derived.order is not None:
        options = replace(options, order=derived.order)
    elif options.order is not None:  # A job that must run in order may not replace or update a duplicate job.
        declared = replace(declared, on_conflict="existing", rerun=False)
    if _has_declared_tenant(copy, task):
        options = replace(options, fair=derived.fair)
    return replace(declared, queue=copy.queue, priority=copy.priority, needs=copy.needs, options=options)


def _as_declared(job: NewJob, task: Any) -> NewJob:
    """Return the job that a plain `task.enqueue` would build from this job's arguments, without per-call options."""
    return task.job_of(job.id, job.args, lambda: task.codec.arguments(job.args))


def _has_declared_tenant(job: NewJob, task: Any) -> bool:
    """Return whether the job's tenant comes from its task's `fair_by`, and not from an option of the call."""
    try:
        return job.options.fair in (None, _as_declared(job, task).options.fair)
    except UsageError:  # The old arguments no longer fit the task.
        return task.spec.fair_by is not None
