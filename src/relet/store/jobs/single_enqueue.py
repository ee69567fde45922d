"""Enqueue one job on PostgreSQL in one round trip, with the SQL function `enqueue_single`.

This fast path handles the common cases, on Relet's connections and on the application's own. In any other case the
function writes nothing, and the caller falls back to the general enqueue.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from relet.job.job import NewJob, options_of
from relet.job.unique_conflict import is_plain_duplicate
from relet.rules.limits.limits import default_rule, in_lock_order, waiting_position
from relet.store.db.db_connection import SqlScript, SqlStep
from relet.store.jobs.insert_params import job_params
from relet.store.jobs.reused_keys import refuse_reused_keys
from relet.store.jobs.unique import NeedsResolving
from relet.store.port.values import Enqueued


class SingleResult(NamedTuple):
    """The result of trying to enqueue a job in one round trip."""

    answer: Enqueued | None
    """The result of the enqueue. None if this fast path wrote nothing, so the caller must use the general one."""
    notifications: str | None = None
    """The PostgreSQL notifications that wake workers for the new job, if the caller must send them after its commit."""
    was_cancelled: bool = False
    """Whether the server has cancelled the statement, on request or because of its `statement_timeout`."""


def enqueue_single(job: NewJob, *, external: bool, hold_notifications: bool = False) -> SqlScript[SingleResult]:
    """Yield the one SQL statement that enqueues the job.

    Pass `external=True` inside the application's own transaction, which may stay open for long. Limits such as "5 jobs
    at once per customer" are then checked only after the commit.
    """
    params = job_params(job) | {
        "key": job.options.unique,
        "limits": _encode_limits(job) if job.options.gates else None,
        "head_start_us": -waiting_position(-job.priority, since=0),
        "admit": int(not external),
        "hold": int(hold_notifications),
    }
    if job.idempotency_key is None:
        rows = yield SqlStep("enqueue_single", [params], fetch=True)
    else:
        rows = yield SqlStep("enqueue_single_once", [params | {"idempotency_key": job.idempotency_key}], fetch=True)
    if not rows:
        return SingleResult(None)
    ((outcome, holder, holder_options, notifications),) = rows
    if outcome == "created":
        return SingleResult(Enqueued(job.id, True), notifications)
    if outcome == "unresolved":
        return SingleResult(NeedsResolving(job.id, True))
    if outcome == "repeat":
        yield from refuse_reused_keys([job], {job.id: holder})
    if outcome == "repeat" or (outcome == "duplicate" and is_plain_duplicate(job, options_of(holder_options))):
        return SingleResult(Enqueued(holder, False))
    return SingleResult(None, was_cancelled=outcome == "cancelled")


def _encode_limits(job: NewJob) -> str:
    limits = [
        (name, key, units, None if (rule := default_rule(name)) is None else rule.concurrency)
        for name, key, units in in_lock_order(job.options.gates)
    ]
    return msgspec.json.encode(limits).decode()
