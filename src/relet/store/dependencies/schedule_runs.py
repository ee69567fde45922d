"""Keep the runs of a schedule from overlapping, unless the schedule has `overlap="allow"`.

A new run depends on the run before it, so the runs form a chain: C waits for B, and B waits for A. If B is cancelled,
C has nothing left to wait for, although A may still be running. A dead run that is retried is not in the chain at all.
Two rules keep the runs apart nevertheless:

- A run is not unblocked while an older run is unfinished. One index lookup shows that, even in a large backfill.
- A retried run waits for the run in progress, which may be newer. Finding that run reads all unfinished runs.

"Older" goes by id, and the id of a due run has its due time. If such a run is created late, a triggered or backfilled run
may be in progress with a newer id, so it waits for that too.

A run never waits for a run that is waiting for it, such as a flow whose child job depends on it.

The functions here are generators that yield SQL statements and do no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress

import msgspec

from relet.job.stored_texts import DUE
from relet.store.db.script import SqlScript, SqlStep
from relet.store.dependencies.next_runs import wait_for_run
from relet.store.dependencies.waits import waits_for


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
