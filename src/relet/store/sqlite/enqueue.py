"""Write the route `DUE_NOW` of an enqueue on SQLite, with one statement for each table.

It assumes that the jobs do not exist yet, and relies on constraints to check that. The general route checks first, and
costs two to three times as much for each job of a large call.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import repeat
from typing import Any

import msgspec

from relet.job.job import NewBatch, NewJob, encode_options
from relet.job.unique_conflict import ConflictAction, choose_action
from relet.store.db.db_connection import run_script
from relet.store.dependencies import order_keys
from relet.store.dependencies.resolve import advance
from relet.store.jobs.enqueue import check_queues_open, write_batches
from relet.store.jobs.enqueue_routes import NeedsGeneralRoute
from relet.store.jobs.unique import holder_of, unique_key_params
from relet.store.limits.shares import assign_positions, has_share, mark_shared, tenant_job_of
from relet.store.port.values import Enqueued
from relet.store.sqlite.tx import SqliteTx

_READY_COLUMNS = ("queue", "rank", "seq", "job_id", "task", "needs", "ready_at", "flags", "tenant")


def write_due_jobs(tx: SqliteTx, jobs: Sequence[NewJob], batches: Sequence[NewBatch]) -> list[Enqueued]:
    """Insert the jobs and their batches, and return one result per job.

    Raises Refused if a queue is closed. Raises ConstraintViolated if a job already exists, and NeedsGeneralRoute if a
    duplicate is not simply dropped.
    """
    jobs = mark_shared(jobs, run_script(tx, check_queues_open(jobs)))
    keyed = [job for job in jobs if job.options.unique is not None]
    if holders := _take_unique_keys(tx, keyed) if keyed else {}:
        _insert_jobs(tx, [job for job in jobs if job.id not in holders])
        answers = [Enqueued(holders.get(job.id, job.id), job.id not in holders) for job in jobs]
    else:
        _insert_jobs(tx, jobs)
        answers = list(map(Enqueued._make, zip([job.id for job in jobs], repeat(True))))
    if batches:
        run_script(tx, write_batches(jobs, batches, dict(zip([job.id for job in jobs], answers, strict=True))))
    return answers


def _insert_jobs(tx: SqliteTx, jobs: Sequence[NewJob]) -> None:
    now = tx.clocks["now_us"]
    if ordered := [job for job in jobs if job.options.order is not None]:
        _insert_with_order_keys(tx, ordered, now)
        jobs = [job for job in jobs if job.options.order is None]
    plain = [job for job in jobs if not has_share(job)]
    if plain:
        write_rows(tx, *build_rows(plain, reserve_positions(tx, len(plain)), now))
    if len(plain) < len(jobs):
        _insert_with_tenants(tx, [job for job in jobs if has_share(job)], now)


def _insert_with_order_keys(tx: SqliteTx, jobs: Sequence[NewJob], now: int) -> None:
    rows, state_rows = build_rows(jobs, 1, now)
    keys = [key for _, key in order_keys.keys_of(jobs)]
    tx.each_row("fresh_job", rows)
    tx.each_row("fresh_ordered", [(*state_row, key) for state_row, key in zip(state_rows, keys, strict=True)])
    advance(tx, order_keys.start(keys))


def _insert_with_tenants(tx: SqliteTx, jobs: Sequence[NewJob], now: int) -> None:
    positions = run_script(tx, assign_positions([tenant_job_of(job) for job in jobs]))
    rows, ready = build_rows(jobs, 0, now)
    positioned_rows = [
        (*row[:2], positions[row[3]], *row[3:], job.options.fair or "") for row, job in zip(ready, jobs, strict=True)
    ]
    tx.each_row("fresh_job", rows)
    # The bulk insert skips a job if another tenant's job already has the same position in the queue.
    # Insert the skipped jobs one at a time.
    if tx.each_row("fresh_placed", positioned_rows) < len(positioned_rows):
        tx.many("fresh_shared", [dict(zip(_READY_COLUMNS, row, strict=True)) for row in positioned_rows])


def reserve_positions(tx: SqliteTx, count: int) -> int:
    """Reserve `count` consecutive positions at the end of the queue order, and return the first."""
    return int(tx.all("seq_reserve", count=count)[0][0]) - count + 1


Rows = list[tuple[Any, ...]]


def build_rows(jobs: Sequence[NewJob], first: int, now: int) -> tuple[Rows, Rows]:
    """Build the jobs' rows for the tables `job` and `ready`, with consecutive queue positions starting at `first`."""
    shared_options: Any = None
    options: str | None = None
    rows: Rows = []
    ready: Rows = []
    for seq, job in enumerate(jobs, first):
        if job.options is not shared_options:  # Jobs that were created together share one options object.
            shared_options = job.options
            options = encode_options(job.options)
        needs = msgspec.json.encode(job.needs).decode() if job.needs else None
        rows.append((job.id, job.task, job.queue, job.priority, job.args, options, needs, now, job.trace))
        ready.append((job.queue, -job.priority, seq, job.id, job.task, needs, now, job.flags))
    return rows, ready


def write_rows(tx: SqliteTx, rows: Rows, ready: Rows) -> None:
    """Insert new jobs into the table `job`, and into the table `ready` from which workers take them."""
    tx.each_row("fresh_job", rows)
    tx.each_row("fresh_ready", ready)


def _take_unique_keys(tx: SqliteTx, jobs: Sequence[NewJob]) -> dict[bytes, bytes]:
    """Take the unique keys that are free. If several jobs have the same key, the first one gets it.

    Returns a mapping from each job that did not get its key to the id of the job that holds the key.
    """
    keys = [(job.task, job.options.unique, job.id) for job in jobs]
    if tx.each_row("fresh_unique", keys) == len(jobs):
        return {}
    holders: dict[bytes, bytes] = {}
    new_ids = {job.id for job in jobs}
    for job in jobs:
        rows = tx.all("unique_holder", task=job.task, key=job.options.unique)
        holder: bytes | None = rows[0][0] if rows else None
        if holder != job.id:
            holders[job.id] = holder if holder in new_ids else _stored_holder(tx, job)
    return holders


def _stored_holder(tx: SqliteTx, job: NewJob) -> bytes:
    """Return the id of the stored job that has the unique key of `job`, provided that `job` is simply dropped."""
    holder = holder_of(tx.all("unique_holder_state", **unique_key_params(job))[0])
    if holder is None or holder.is_repeat or choose_action(job, holder) is not ConflictAction.KEEP:
        raise NeedsGeneralRoute
    return holder.job_id
