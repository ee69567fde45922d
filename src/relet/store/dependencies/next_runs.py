"""Queue a job behind an existing job that has the same unique key. The later job is called a "next run".

Two jobs cannot be stored under the same key. A next run therefore gets a suffix: a separator that no key contains, and
a sequence number. It also gets a dependency on the job before it. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from relet.job.job import ParentEnd
from relet.store.db.db_connection import Row
from relet.store.db.script import SqlScript, SqlStep
from relet.store.dependencies.consequences import lock_children
from relet.store.dependencies.waits import waits_for

_SEPARATOR = "\x1f"


def next_key(key: str) -> str:
    """Return the unique key under which to store a duplicate job that waits behind the job stored under `key`.

    The result is the original unique key with the next sequence number as a suffix.
    """
    base, _, nth = key.partition(_SEPARATOR)
    return f"{base}{_SEPARATOR}{int(nth or 0) + 1:09}"


def edge_params(
    child: bytes, parent: bytes, place: int, need: ParentEnd = ParentEnd.END, *, hold: bool = False
) -> dict[str, Any]:
    """Return the SQL parameters with which the statement `enqueue_edge` stores one dependency of a child job on a
    parent.
    """
    return {"child_id": child, "parent_id": parent, "place": place, "need": need.value, "hold": int(hold)}


def key_range(task: str, key: str) -> dict[str, Any]:
    """Return the SQL parameters for a range query that finds all jobs with this unique key.

    The range, from `key` up to `key_end`, includes the duplicates that are stored with a numbered suffix.
    """
    return {"task": task, "key": key, "key_end": f"{key} "}


def serialize_next_runs(jobs: Iterable[Row]) -> SqlScript[set[bytes]]:
    """Add dependencies so that jobs with the same unique key never run at once, even if enqueued concurrently.

    `jobs` lists (id, task, stored key) of waiting jobs that the caller has locked. Only those that were queued behind a
    duplicate are changed. Each is made to wait for all other jobs with its key, unless that would create a cycle.
    Returns the ids of the jobs that got a new dependency.
    """
    delayed: set[bytes] = set()
    for job_id, task, key in jobs:
        if _SEPARATOR not in key:
            continue
        params = key_range(task, key.partition(_SEPARATOR)[0]) | {"job_id": job_id, "own_key": key}
        others = [other for (other,) in (yield SqlStep("unique_beside", [params], fetch=True))]
        some_wait = yield from waits_for(others, job_id)
        for other in others:
            if not (some_wait and (yield from waits_for([other], job_id))):
                delayed |= yield from _wait_for_run([job_id], other)
    return delayed


def run_first(job_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Take a dead job's unique key again so that the job can be retried.

    Returns None on success, or the id of another job that has the key now.

    There is one exception. The other job may itself be waiting for the dead job, for example because they must run in
    order. Refusing the retry would then block both forever. So the retried job gets the key, and the other job is
    queued behind it.
    """
    take_key = SqlStep("retry_unique", [{"task": task, "key": key, "job_id": job_id}], fetch=True)
    ((first,),) = yield take_key
    runs = yield SqlStep("unique_runs", [key_range(task, key)], fetch=True)
    others = {other: stored_key for other, stored_key in runs if other != job_id}
    if not others:
        return None
    can_go_first = yield from waits_for([next(iter(others))], job_id)
    if not can_go_first or (yield from lock_children(others)).keys() != others.keys():
        yield SqlStep("cancel_unique", [{"job_id": job_id}])
        return next(reversed(others))
    if first != job_id:
        yield SqlStep(
            "unique_rename", [{"job_id": other, "key": next_key(others[other])} for other in reversed(others)]
        )
        yield take_key
    yield from _wait_for_run(others, job_id)
    return None


def _wait_for_run(job_ids: Iterable[bytes], earlier_run: bytes) -> SqlScript[set[bytes]]:
    """Make these waiting jobs depend on `earlier_run`, an earlier job with the same unique key.

    The caller must have locked the jobs. Returns those for which the dependency is new.
    """
    rows = [{"child_id": job_id, "parent_id": earlier_run} for job_id in job_ids]
    delayed = [job_id for (job_id,) in (yield SqlStep("next_run_edge", rows, fetch=True))]
    yield SqlStep("next_run_count", [{"job_id": job_id} for job_id in delayed])
    return set(delayed)
