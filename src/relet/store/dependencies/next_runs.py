"""Queue a job behind the job that has its unique key, or a schedule's run behind the previous one.

A job that is queued behind one with the same unique key is called a "next run". Two jobs cannot be stored under the
same key. A next run therefore gets a suffix: a separator that no key contains, and a sequence number. It also gets a
dependency on the job before it.

The runs of a schedule must not overlap, unless it has `overlap="allow"`. A new run depends on the run before it, so the
runs form a chain: C waits for B, and B waits for A. If B is cancelled, C has nothing left to wait for, although A may
still be running. A dead run that is retried is not in the chain at all. Two rules keep the runs apart nevertheless:

- A run is not unblocked while an older run is unfinished. One index lookup shows that, even in a large backfill.
- A retried run waits for the run in progress, which may be newer. Finding that run reads all unfinished runs.

"Older" goes by id, and the id of a due run has its due time. If such a run is created late, a triggered or backfilled
run may be in progress with a newer id, so it waits for that too.

A run never waits for a run that is waiting for it, such as a flow whose child job depends on it.

The functions here are generators that yield SQL statements and do no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from relet.job.job import ParentEnd
from relet.job.stored_texts import DUE
from relet.store.db.db_connection import Row, SqlScript, SqlStep
from relet.store.dependencies.key_locks import lock_free_keys, lock_keys
from relet.store.dependencies.stored_keys import base_key, key_range, next_key
from relet.store.dependencies.waits import waits_apart_from_key, waits_for, waits_for_dead_job

# ── Next runs ──


def edge_params(
    child: bytes, parent: bytes, place: int, need: ParentEnd = ParentEnd.END, *, hold: bool = False
) -> dict[str, Any]:
    """Return the parameters with which the statement `enqueue_edge` stores one dependency."""
    return {"child_id": child, "parent_id": parent, "place": place, "need": need.value, "hold": int(hold)}


def lock_unless_busy(job_ids: Iterable[bytes]) -> SqlScript[tuple[dict[bytes, int], set[bytes]]]:
    """Lock those of these jobs that are in the state `waiting`. Return their flags by id, and the ids of the busy jobs.

    A job is busy if it has a unique key and another transaction has locked it. That may be an application's, which has
    enqueued a duplicate and can stay open for long. Any other job is locked only briefly, and is waited for.
    """
    rows = [{"job_id": job_id} for job_id in sorted(set(job_ids))]
    flags = {row[0]: row[1] for row in (yield SqlStep("waiting_lock_unless_busy", rows, fetch=True))}
    busy = yield SqlStep("waiting_exists", [row for row in rows if row["job_id"] not in flags], fetch=True)
    return flags, {job_id for (job_id,) in busy}


def keep_behind_duplicates(job_ids: Iterable[bytes]) -> SqlScript[set[bytes]]:
    """Make each of these jobs wait if it could otherwise run at the same time as a job with the same unique key.

    Returns the ids of the jobs that must keep waiting. The caller must have locked the jobs.

    Jobs with the same unique key normally form a chain: C waits for B, and B waits for A. The chain can break in two
    ways:

    - B is cancelled, so C could start while A is still running.
    - B and C are enqueued at almost the same time, and C's transaction does not see B.
    """
    keys = yield SqlStep("unique_key_of", [{"job_id": job_id} for job_id in job_ids], fetch=True)
    unseen_runs = yield SqlStep("unique_later_runs", [_key_params(*row) for row in keys], fetch=True)
    # Lock the waiting jobs that share a unique key, so that two transactions cannot make them wait for each other.
    _, busy = yield from lock_unless_busy(run for _, run in unseen_runs)
    with_unseen_runs = {job_id for job_id, _ in unseen_runs}
    delayed = {job_id for job_id, run in unseen_runs if run in busy}
    for job_id, task, key in keys:
        if job_id not in delayed and (key != base_key(key) or job_id in with_unseen_runs):
            delayed |= yield from _wait_for_duplicates(job_id, task, key)
    yield SqlStep("resolve_again", [{"job_id": job_id} for job_id in sorted(delayed)])
    return delayed


def serialize_next_runs(jobs: Sequence[Row]) -> SqlScript[set[bytes]]:
    """Make each of these jobs wait for the other jobs with its unique key, so that they run one at a time.

    A unique key normally has only one job. But an option such as `rerun=True` keeps a duplicate to run later, and
    an enqueue with an old snapshot can miss it. This adds the missing dependencies.

    `jobs` lists waiting jobs as (id, task, stored unique key). The caller must have locked them. Returns the ids of the
    jobs that got a new dependency.
    """
    delayed: set[bytes] = set()
    locked = {job_id for job_id, _, _ in jobs}
    for job_id, task, key in jobs:
        if key != base_key(key):
            newer = yield from newer_holder(job_id, task, key)
            if newer is not None and newer in locked and not (yield from waits_apart_from_key(job_id, newer)):
                delayed |= yield from wait_for_run([newer], job_id)
            delayed |= yield from _wait_for_duplicates(job_id, task, key)
    return delayed


def newer_holder(job_id: bytes, task: str, stored_key: str) -> SqlScript[bytes | None]:
    """Return the waiting job that should run after this next run, but took the plain key because it did not see it."""
    if stored_key == base_key(stored_key):
        return None
    rows = yield SqlStep("unique_newer_holder", [_key_params(job_id, task, stored_key)], fetch=True)
    return rows[0][0] if rows else None


def _wait_for_duplicates(job_id: bytes, task: str, key: str) -> SqlScript[set[bytes]]:
    """Make a job wait for all other jobs with the same unique key, except where that would create a dependency cycle.

    The job must already be locked. Returns `{job_id}` if a dependency was added, and otherwise an empty set.
    """
    delayed: set[bytes] = set()
    others = [other for (other,) in (yield SqlStep("unique_beside", [_key_params(job_id, task, key)], fetch=True))]
    some_wait = yield from waits_for(others, job_id)
    for other in others:
        if not (some_wait and (yield from waits_for([other], job_id))):
            delayed |= yield from wait_for_run([job_id], other)
    return delayed


def _key_params(job_id: bytes, task: str, stored_key: str) -> dict[str, Any]:
    return key_range(task, base_key(stored_key)) | {"job_id": job_id, "own_key": stored_key}


def blocking_holder(job_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Return the job that has taken a dead job's unique key, unless it waits for that dead job. This locks nothing."""
    runs = yield SqlStep("unique_runs", [key_range(task, key)], fetch=True)
    return runs[-1][0] if runs and not (yield from waits_for_dead_job(runs[0][0], job_id)) else None


def run_first(job_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Give a dead job its unique key back, so that it can be retried. Return None on success.

    A newer job may have taken the key in the meantime. The call then fails, and returns that job's id.

    There is one exception. If the newer job is itself waiting for the dead job, neither could ever run. The dead job
    then gets the key, and all newer jobs run after it, even those that have already accepted its failure.
    """
    if not (yield from lock_free_keys([(task, key)])):
        if holder := (yield from blocking_holder(job_id, task, key)):
            return holder
        yield from lock_keys([(task, key)])
    take_key = SqlStep("retry_unique", [{"task": task, "key": key, "job_id": job_id}], fetch=True)
    ((first,),) = yield take_key
    runs = yield SqlStep("unique_runs", [key_range(task, key)], fetch=True)
    others = {other: stored_key for other, stored_key in runs if other != job_id}
    if not others:
        return None
    can_go_first = yield from waits_for_dead_job(next(iter(others)), job_id)
    lock_others = SqlStep("waiting_lock", [{"job_id": other} for other in sorted(others)], fetch=True)
    if not can_go_first or len((yield lock_others)) != len(others):
        yield SqlStep("cancel_unique", [{"job_id": job_id}])
        return next(reversed(others))
    if first != job_id:
        yield SqlStep(
            "unique_rename", [{"job_id": other, "key": next_key(others[other])} for other in reversed(others)]
        )
        yield take_key
    yield from wait_for_run(others, job_id)
    return None


def wait_for_run(job_ids: Iterable[bytes], earlier_run: bytes) -> SqlScript[set[bytes]]:
    """Make these jobs wait for the job `earlier_run`, which has the same unique key or belongs to the same schedule.

    The jobs must be locked and in the state `waiting`. Returns the ids of the jobs that were not already waiting for
    `earlier_run`.
    """
    rows = [{"child_id": job_id, "parent_id": earlier_run} for job_id in job_ids]
    delayed = [job_id for (job_id,) in (yield SqlStep("next_run_edge", rows, fetch=True))]
    yield SqlStep("next_run_count", [{"job_id": job_id} for job_id in delayed])
    return set(delayed)


def wait_after_claim(job_id: bytes, parent_id: bytes) -> SqlScript[None]:
    """Make a job wait for another one to end. This transaction has just moved the job from `running` to `scheduled`."""
    row = {"job_id": job_id, "run_at": None}
    yield SqlStep("recall_scheduled", [row])
    yield SqlStep("cancel_scheduled", [row])
    yield from wait_for_run([job_id], parent_id)
    yield SqlStep("resolve_again", [row])


# ── The runs of a schedule ──


class _Definition(msgspec.Struct):
    """The only field of a stored schedule that this module reads."""

    overlap: str = "skip"


def keep_behind_other_runs(job_ids: Iterable[bytes]) -> SqlScript[set[bytes]]:
    """Make each of these runs wait if its schedule has an older run that is unfinished.

    Returns the ids of the runs that must keep waiting. The caller must have locked the runs, which are in the state
    `waiting` and have no open dependencies.
    """
    delayed: set[bytes] = set()
    for name, runs in (yield from _by_schedule(job_ids)).items():
        # The lock keeps two transactions from unblocking one run each. Waiting for it could deadlock, so the runs of a
        # locked schedule are left to the next dependency resolution.
        if (yield SqlStep("schedule_try_lock", [{"schedule": name}], fetch=True)):
            delayed |= yield from _chain_runs(name, runs)
        else:
            delayed.update(runs)
    yield from _resolve_again(delayed)
    return delayed


def keep_behind_run_in_progress(job_ids: Iterable[bytes]) -> SqlScript[set[bytes]]:
    """Make each of these retried runs wait for the run of its schedule that is in progress, if there is one.

    Returns the ids of the runs that now wait. The caller must have put the runs into the state `waiting`, and locked
    their schedules.
    """
    delayed: set[bytes] = set()
    for name, runs in (yield from _by_schedule(job_ids)).items():
        for other in (yield from _unblocked_runs(name, runs)):
            for job_id in runs:
                if not (yield from waits_for([other], job_id)):
                    delayed |= yield from wait_for_run([job_id], other)
    yield from _resolve_again(delayed)
    return delayed


def _by_schedule(job_ids: Iterable[bytes]) -> SqlScript[dict[str, dict[bytes, str]]]:
    """Group runs by their schedule, oldest first, each with its cause. Leave out the schedules that allow overlap."""
    runs: dict[str, dict[bytes, str]] = {}
    rows = yield SqlStep("firing_schedule", [{"job_id": job_id} for job_id in job_ids], fetch=True)
    for name, job_id, definition, cause in sorted(rows):
        # An unreadable definition must not make the end of a job fail.
        with suppress(msgspec.MsgspecError):
            if msgspec.json.decode(definition, type=_Definition).overlap != "allow":
                runs.setdefault(name, {})[job_id] = cause
    return runs


def _chain_runs(schedule: str, runs: Mapping[bytes, str]) -> SqlScript[set[bytes]]:
    """Make each run wait for the one before it, and the first for an older run. Return those that got a dependency."""
    first = min(runs)
    rows = yield SqlStep("firing_oldest", [{"schedule": schedule, "job_id": first}], fetch=True)
    older = [job_id for (job_id,) in rows]
    may_be_late = not older and runs[first] == DUE
    if may_be_late or (older and (yield from waits_for(older, first))):
        # No older run can go first, so only a run that is in progress can be in the way.
        older = yield from _unblocked_runs(schedule, runs)
    ahead = [*older, *runs]
    delayed: set[bytes] = set()
    # Build the chain from its end, so that no search for a cycle has to walk along it.
    for _ in runs:
        job_id = ahead.pop()
        for other in reversed(ahead):
            if not (yield from waits_for([other], job_id)):
                delayed |= yield from wait_for_run([job_id], other)
                break
    return delayed


def _unblocked_runs(schedule: str, excluded: Iterable[bytes]) -> SqlScript[list[bytes]]:
    """Return the schedule's unfinished runs that wait for no other job, oldest first."""
    rows = yield SqlStep("firing_unblocked", [{"schedule": schedule}], fetch=True)
    return sorted({job_id for (job_id,) in rows}.difference(excluded))


def _resolve_again(job_ids: Iterable[bytes]) -> SqlScript[None]:
    """Have the next dependency resolution look at these runs, because the runs ahead of them may be ending right now."""
    yield SqlStep("resolve_again", [{"job_id": job_id} for job_id in sorted(job_ids)])
