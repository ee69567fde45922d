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
_ORDERED = int(Flag.ORDERED)

_READY_COLUMNS = ("queue", "rank", "seq", "job_id", "task", "needs", "ready_at", "flags", "tenant")


def fits_fast_path(job: NewJob) -> bool:
    """Return whether the job can use the fast enqueue, which inserts jobs without first checking whether they exist.

    The job must be due now, depend on no other job, and have no per-key limit. An order key is allowed. If the job has
    a unique key, its conflict policy must leave an existing job with that key unchanged.
    """
    if job.delay_us > 0 or job.run_at is not None or job.after or job.options.gates:
        return False
    return job.options.unique is None or (job.on_conflict in ("existing", "raise") and not job.rerun)


def write_new_jobs(tx: SqliteTx, jobs: Sequence[NewJob]) -> list[Enqueued]:
    """Insert jobs that all satisfy `fits_fast_path`, and return one result per job.

    Raises ConstraintViolated if a job already exists. Raises UniqueConflict if a job's unique key is taken and its
    conflict policy is "raise".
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
    # Two tenants' jobs can get the same queue position. The bulk insert skips a job whose position is taken, so insert
    # those separately.
    if tx.each_row("fresh_placed", positioned_rows) < len(positioned_rows):
        tx.many("fresh_shared", [dict(zip(_READY_COLUMNS, row, strict=True)) for row in positioned_rows])


def reserve_positions(tx: SqliteTx, count: int) -> int:
    """Reserve `count` consecutive positions at the end of the queue order, and return the first."""
    return int(tx.all("seq_reserve", count=count)[0][0]) - count + 1


Rows = list[tuple[Any, ...]]


def build_rows(jobs: Sequence[NewJob], first: int, now: int) -> tuple[Rows, Rows]:
    """Return the `job` rows and the `ready` rows as positional tuples, with queue positions starting at `first`."""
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
        needs = msgspec.json.encode(job.needs).decode() if job.needs else None
        rows.append((job.id, job.task, job.queue, job.priority, job.args, options, needs, now, job.trace))
        ready.append((job.queue, -job.priority, seq, job.id, job.task, needs, now, _flags(job, flags)))
    return rows, ready


def _flags(job: NewJob, flags: int) -> int:
    """Return `flags` plus the PARENT and FAIR flags, if they apply to the job.

    PARENT marks a job that other jobs depend on. FAIR is added for a job that has no tenant, but must still take turns
    with the tenants' jobs in a fair-share queue.
    """
    flags = flags | _PARENT if job.is_parent else flags
    return flags | _FAIR if job.is_shared else flags


def write_rows(tx: SqliteTx, rows: Rows, ready: Rows) -> None:
    """Insert the `job` rows and the `ready` rows."""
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
    """Return the id of the existing job that has the same unique key. The enqueue returns that job instead of a new
    one.

    Raises ConstraintViolated if the conflict needs other handling, such as a change to the existing job. The caller
    then falls back to the slower, general enqueue.
    """
    holder = holder_of(tx.all("unique_holder_state", **unique_key_params(job))[0])
    if holder is None or holder.is_repeat or choose_action(job, holder) is not ConflictAction.KEEP:
        raise ConstraintViolated(
            "The fast path for enqueuing cannot insert this job: the job already exists, or its unique key is held "
            "by another job."
        )
    return holder.job_id
