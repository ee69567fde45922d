"""Keep the runs of a schedule from overlapping, unless the schedule has `overlap="allow"`.

A new run depends on the run before it, so the runs form a chain: C waits for B, and B waits for A. If B is cancelled,
C has nothing left to wait for, although A may still be running. A dead run that is retried is not in the chain at all.
A run is therefore compared with the other runs of its schedule just before it is unblocked, as `next_runs.py` does for
the jobs with one unique key.

The functions here are generators that yield SQL statements and do no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

import msgspec

from relet.store.db.script import SqlScript, SqlStep
from relet.store.dependencies.next_runs import wait_for_run
from relet.store.dependencies.waits import waits_for


class _Definition(msgspec.Struct):
    """The only field of a stored schedule that this module reads."""

    overlap: str = "skip"


def keep_behind_other_runs(job_ids: Iterable[bytes]) -> SqlScript[set[bytes]]:
    """Make each of these runs wait if it could otherwise overlap with another run of its schedule.

    Returns the ids of the runs that must keep waiting. The caller must have locked the runs, which are in the state
    `waiting` and have no open dependencies.
    """
    runs: dict[str, list[bytes]] = {}
    rows = yield SqlStep("firing_schedule", [{"job_id": job_id} for job_id in job_ids], fetch=True)
    for name, job_id, definition in sorted(rows):
        # An unreadable definition must not make the end of a job fail.
        with suppress(msgspec.MsgspecError):
            if msgspec.json.decode(definition, type=_Definition).overlap != "allow":
                runs.setdefault(name, []).append(job_id)
    delayed: set[bytes] = set()
    for name, candidates in runs.items():
        # The lock keeps two transactions from unblocking one run each. Waiting for it could deadlock, so the runs of a
        # locked schedule are left to the next dependency resolution.
        if (yield SqlStep("schedule_try_lock", [{"schedule": name}], fetch=True)):
            delayed |= yield from _chain_runs(name, candidates)
        else:
            delayed.update(candidates)
    yield SqlStep("resolve_again", [{"job_id": job_id} for job_id in sorted(delayed)])
    return delayed


def _chain_runs(schedule: str, candidates: Sequence[bytes]) -> SqlScript[set[bytes]]:
    """Make each candidate wait for the one before it, and the first one for the run in progress, if there is one.

    A run never waits for a run that is waiting for it, such as a flow whose child job depends on it. Returns the
    candidates that got a dependency.
    """
    unblocked = yield SqlStep("firing_unblocked", [{"schedule": schedule}], fetch=True)
    ahead = [*sorted({job_id for (job_id,) in unblocked}.difference(candidates)), *candidates]
    delayed: set[bytes] = set()
    # Build the chain from its end, so that no search for a cycle has to walk along it.
    for _ in candidates:
        job_id = ahead.pop()
        for other in reversed(ahead):
            if not (yield from waits_for([other], job_id)):
                delayed |= yield from wait_for_run([job_id], other)
                break
    return delayed
