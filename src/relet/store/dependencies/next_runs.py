"""Handle "next runs": jobs that wait for an earlier job with the same unique key. This module does no I/O.

A next run is stored under the unique key, followed by a separator that no key contains and a sequence number. A
dependency edge makes it wait for the run before it.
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
    """Return the stored unique key for the job that is queued behind the job with this key.

    It has the next sequence number as its suffix.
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
    """Return the SQL parameters that select all runs with a unique key, from the key itself to before `key_end`."""
    return {"task": task, "key": key, "key_end": f"{key} "}


def serialize_next_runs(jobs: Iterable[Row]) -> SqlScript[set[bytes]]:
    """Keep jobs with the same unique key from running at once, even if they were enqueued concurrently.

    `jobs` lists (id, task, stored key) of waiting jobs that the caller has locked. A job that was queued behind a
    duplicate is made to wait for every other job with its key, except the jobs that already wait for it. Return the ids
    of the jobs that got a new dependency.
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
    """Give a dead job its unique key back for a retry. Return the conflicting job, or None on success.

    Another job with the key is not a conflict if it waits for the dead job, for example because the two must run in
    order. Refusing the retry would block both, so the other job is queued behind the retry.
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
    """Make these locked waiting jobs wait for an earlier run. Return the jobs that did not wait for it before."""
    rows = [{"child_id": job_id, "parent_id": earlier_run} for job_id in job_ids]
    delayed = [job_id for (job_id,) in (yield SqlStep("next_run_edge", rows, fetch=True))]
    yield SqlStep("next_run_count", [{"job_id": job_id} for job_id in delayed])
    return set(delayed)
