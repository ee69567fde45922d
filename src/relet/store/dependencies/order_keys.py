"""Run the jobs of each order key one at a time.

The jobs of one key form a "line", whose first job is its "head". New jobs join at the end, and when the head ends, the
next job becomes the head. Only a head ever leaves `waiting`, so claiming needs no knowledge of order keys.

The functions here are generators that yield SQL statements and do no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from relet.errors import Contended
from relet.job.job import NewJob
from relet.store.db.options import options_of
from relet.store.db.script import SqlScript, SqlStep
from relet.store.limits.keyed_limits import make_ready

MAX_JOBS_PER_JOIN = 1_000
"""The most jobs that one `order_join` statement takes. It must not exceed the increment of the sequence `order_seq`."""

Heads = dict[bytes, int]
"""The flags, by job id, of jobs that have just reached the front of a sequence of ordered jobs.

The jobs are still locked in `waiting`. The caller must release them, subject to their due time, limits and fair share.
"""


def keys_of(jobs: Iterable[NewJob]) -> list[tuple[bytes, str]]:
    """Return (job id, order key) for each job that must run in order with other jobs of the same key."""
    return [(job.id, job.options.order) for job in jobs if job.options.order is not None]


def join(jobs: Sequence[tuple[bytes, str]]) -> SqlScript[None]:
    """Append new jobs, given as (id, order key), to the queues of their order keys. The jobs must just have been
    written to `waiting`.

    They keep the given order, and take their positions when the transaction commits. No order key is locked, because
    the caller's transaction may stay open. Ids that were not written are ignored.
    """
    for first in range(0, len(jobs), MAX_JOBS_PER_JOIN):
        yield SqlStep(
            "order_join", [{"job_id": job_id, "key": key} for job_id, key in jobs[first : first + MAX_JOBS_PER_JOIN]]
        )


def start(keys: Iterable[str]) -> SqlScript[Heads]:
    """Select the first waiting job to run in each of these sequences of ordered jobs, if the sequence is idle."""
    return (yield from _advance((yield from _lock_or_create(keys))))


def rejoin(jobs: Mapping[bytes, str], awaited: Collection[bytes]) -> SqlScript[Heads]:
    """Put retried jobs back in the queues of their order keys, after later jobs with those keys have proceeded.

    `jobs` maps job ids to order keys, and the jobs must just have been written to `waiting`. A job normally goes to the
    end. `awaited` lists the jobs on which other jobs depend. These go to the front instead, because a dependent job
    ahead of them would block them forever.

    Such a job even displaces the key's current job if that one is still waiting for its parents. Raises Contended if
    another transaction has locked the job to be displaced.
    """
    yield SqlStep("order_requeue", [{"job_id": job_id} for job_id in jobs])
    yield from join([(job_id, key) for job_id, key in jobs.items() if job_id not in awaited])
    first = [{"job_id": job_id, "key": key} for job_id, key in jobs.items() if job_id in awaited]
    if not first:
        return {}
    keys = sorted({key for job_id, key in jobs.items() if job_id in awaited})
    opened = yield from _lock_or_create(keys)
    heads = yield SqlStep("order_held_back", [{"key": key} for key in keys], fetch=True)
    if not all(is_ours for *_, is_ours in heads):
        raise Contended(
            "This job belongs to a sequence of jobs that run in order, and another call is changing the first of "
            "them. Nothing was retried. Repeat the call."
        )
    back = [{"job_id": job_id, "key": key} for key, job_id, _ in heads]
    yield SqlStep("order_step_back", back)
    yield SqlStep("order_jump", [*back, *reversed(first)])
    return (yield from _advance(sorted([*opened, *(key for key, *_ in heads)])))


def overtaken(parents: Collection[bytes]) -> SqlScript[dict[bytes, set[bytes]]]:
    """Find retried jobs that may be stuck behind a job that depends on them, and return them by parent.

    A retried job normally goes to the front of its order key's queue if another job depends on it. If the retry and the
    dependent job commit at the same time, the retry misses the dependency and goes to the end. Should the dependent job
    be ahead under the same key, neither could ever run.

    Only `parents` and the members of batches in `parents` are checked.
    """
    rows = [{"parent_id": parent} for parent in sorted(parents)]
    by_parent: dict[bytes, set[bytes]] = {}
    for parent, job_id in (yield SqlStep("order_rejoined", rows, fetch=True)):
        if (yield SqlStep("order_overtaken", [{"job_id": job_id}], fetch=True)):
            by_parent.setdefault(parent, set()).add(job_id)
    return by_parent


def bring_forward(parents: Collection[bytes]) -> SqlScript[Heads]:
    """Move retried jobs to the front of their order key's queue if other jobs depend on them. Locked jobs are skipped.

    The function `overtaken` finds these jobs. Raises Contended if another transaction has locked a job that must be
    displaced.
    """
    late = sorted(set[bytes]().union(*(yield from overtaken(parents)).values()))
    held = yield SqlStep("order_lock_waiting", [{"job_id": job_id} for job_id in late], fetch=True)
    keys = {row[0]: row[1] for row in held}
    return (yield from rejoin(keys, keys)) if keys else {}


def lock(job_ids: Sequence[bytes]) -> SqlScript[dict[bytes, str]]:
    """Lock the sequences of ordered jobs in which one of these jobs is first. Return their keys by job id."""
    rows = yield SqlStep("order_lock", [{"job_id": job_id} for job_id in job_ids], fetch=True)
    return {job_id: key for key, job_id in rows}


def leave(job_ids: Sequence[bytes]) -> SqlScript[Heads]:
    """Remove these jobs from the front of their sequences of ordered jobs. Return the jobs that are now first."""
    rows = yield SqlStep("order_leave", [{"job_id": job_id} for job_id in job_ids], fetch=True)
    return (yield from _advance(sorted(key for (key,) in rows)))


def continuing(dead: Sequence[bytes]) -> SqlScript[list[bytes]]:
    """Return the dead jobs whose options let the jobs ordered after them run despite the failure."""
    rows = yield SqlStep("job_options", [{"job_id": job_id} for job_id in dead], fetch=True)
    return [job_id for job_id, options in rows if options_of(options).order_continues]


def _lock_or_create(keys: Iterable[str]) -> SqlScript[list[str]]:
    """Lock the rows of these sequences of ordered jobs, creating any that are missing.

    Return the keys of the new sequences, which have no first job yet.
    """
    return [key for (key,) in (yield SqlStep("order_open", [{"keys": _json(sorted(set(keys)))}], fetch=True))]


def _advance(keys: Sequence[str]) -> SqlScript[Heads]:
    """Move each of these locked sequences of ordered jobs on to its next job, and delete the empty sequences."""
    if not keys:
        return {}
    new_heads = yield SqlStep("order_advance", [{"keys": _json(keys)}], fetch=True)
    if empty := [key for key, head, _, _ in new_heads if head is None]:
        yield SqlStep("order_close", [{"keys": _json(empty)}])
    if free := [head for _, head, is_plain, is_ready in new_heads if is_plain and not is_ready]:
        yield from make_ready(free)
    others = sorted(head for _, head, is_plain, _ in new_heads if head is not None and not is_plain)
    rows = yield SqlStep("order_front", [{"job_id": head} for head in others], fetch=True)
    return {head: flags for head, flags, edges in rows if edges <= 0}


def _json(texts: Sequence[str]) -> str:
    return msgspec.json.encode(texts).decode()
