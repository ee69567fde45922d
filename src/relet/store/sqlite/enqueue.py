"""The fast enqueue on SQLite, which writes many new, immediately due jobs with one statement.

It assumes that the jobs do not exist yet, and relies on constraints to check that. If a job already exists, nothing is
written, and the caller falls back to the general enqueue, which checks first.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import repeat
from typing import Any

import msgspec

from relet.job.job import Flag, NewJob, encode_options
from relet.job.unique_conflict import ConflictAction, choose_action
from relet.store.db.script import run_script
from relet.store.dependencies import order_keys
from relet.store.dependencies.order_key_methods import advance
from relet.store.jobs.unique import holder_of, unique_conflict_error, unique_key_params
from relet.store.limits.shares import assign_positions, has_share, tenant_job_of
from relet.store.port.values import Enqueued
from relet.store.sqlite.tx import ConstraintViolated, SqliteTx

_UNIQUE = int(Flag.UNIQUE)
_PARENT = int(Flag.PARENT)
_BATCH = int(Flag.BATCH)
_FAIR = int(Flag.FAIR)
_NOTIFY = int(Flag.NOTIFY)
_REPORTS_END = int(Flag.REPORTS_END)
_ORDERED = int(Flag.ORDERED)

_READY_COLUMNS = ("queue", "rank", "seq", "job_id", "task", "needs", "ready_at", "flags", "tenant")


def fits_fast_path(job: NewJob) -> bool:
    """Return whether the job is simple enough to insert directly, without first checking whether it exists.

    A simple job has no delay, no dependency, and no concurrency or rate limit of its own. It may have an order key. It
    may also have a unique key, unless a conflict would change the existing job, for example by replacing it.
    """
    if job.delay_us > 0 or job.run_at is not None or job.after or job.options.gates:
        return False
    return job.options.unique is None or (job.on_conflict in ("existing", "raise") and not job.rerun)


def write_new_jobs(tx: SqliteTx, jobs: Sequence[NewJob]) -> list[Enqueued]:
    """Insert simple jobs, such as those without delays or dependencies, and return one result per job.

    The caller must check each job with `fits_fast_path`. Raises ConstraintViolated if a job already exists. Raises
    UniqueConflict if a job has `on_conflict="raise"` and its unique key is taken.
    """
    keyed = [job for job in jobs if job.options.unique is not None]
    holders = _take_unique_keys(tx, keyed) if keyed else {}
    if holders:
        jobs_to_write = [job for job in jobs if job.id not in holders]
        _insert_jobs(tx, jobs_to_write)
        return [Enqueued(holders.get(job.id, job.id), job.id not in holders) for job in jobs]
    _insert_jobs(tx, jobs)
    return list(map(Enqueued._make, zip([job.id for job in jobs], repeat(True))))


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
    """Build the rows that new jobs need in the tables `job` and `ready`, as tuples.

    The jobs get consecutive places in the queue order, starting at the number `first`.
    """
    shared_options: Any = None
    options: str | None = None
    flags = 0
    rows: Rows = []
    ready: Rows = []
    for seq, job in enumerate(jobs, first):
        if job.options is not shared_options:  # Jobs that were created together share one options object.
            shared_options = job.options
            options = encode_options(job.options)
            flags = (0 if shared_options.unique is None else _UNIQUE) | (0 if shared_options.batch is None else _BATCH)
            flags |= 0 if shared_options.fair is None else _FAIR
            flags |= 0 if shared_options.order is None else _ORDERED
            flags |= 0 if shared_options.notify is None else _NOTIFY
            flags |= _REPORTS_END if shared_options.reports_end else 0
        needs = msgspec.json.encode(job.needs).decode() if job.needs else None
        rows.append((job.id, job.task, job.queue, job.priority, job.args, options, needs, now, job.trace))
        ready.append((job.queue, -job.priority, seq, job.id, job.task, needs, now, _flags(job, flags)))
    return rows, ready


def _flags(job: NewJob, flags: int) -> int:
    """Return the bit mask to store with a new job, which is `flags` plus up to two more bits.

    - PARENT: other jobs depend on this job.
    - FAIR: tenants take turns in the job's queue. The bit is set even if this job has no tenant.
    """
    flags = flags | _PARENT if job.is_parent else flags
    return flags | _FAIR if job.is_shared else flags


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
    for job in sorted(jobs, key=lambda job: (job.task, job.options.unique or "")):
        rows = tx.all("unique_holder", task=job.task, key=job.options.unique)
        holder: bytes | None = rows[0][0] if rows else None
        if holder == job.id:
            continue
        if holder not in new_ids:
            holder = _existing_holder(tx, job)
        elif job.on_conflict == "raise":
            raise unique_conflict_error(job, holder)
        holders[job.id] = holder
    return holders


def _existing_holder(tx: SqliteTx, job: NewJob) -> bytes:
    """Return the id of the stored job that has the same unique key as the new `job`.

    This is the fast path for a duplicate that is simply dropped. Raises ConstraintViolated in any other case, for
    example if the stored job must be updated. The caller then falls back to the slower, general enqueue.
    """
    holder = holder_of(tx.all("unique_holder_state", **unique_key_params(job))[0])
    if holder is None or holder.is_repeat or choose_action(job, holder) is not ConflictAction.KEEP:
        raise ConstraintViolated(
            "The job was not inserted, because it already exists or another job has its unique key. You need not do "
            "anything: Relet catches this error, and repeats the enqueue with a full check for duplicates."
        )
    return holder.job_id
