"""Make jobs that have the same order key, such as `account:7`, run one at a time and in order.

The jobs with one key are called a "line", and the first of them is its "head". New jobs join at the end. When the head
ends, the next job becomes the head. All other jobs stay in the state `waiting`, so workers can claim jobs without
knowing about order keys.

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
"""The most jobs that one execution of the SQL statement `order_join` may append to their order keys.

The statement numbers them from one value of the database sequence `order_seq`, so this must not exceed that sequence's
increment.
"""

Heads = dict[bytes, int]
"""Jobs whose turn has just come among the jobs with their order key, as a map from job id to flags.

They are still in the state `waiting`, and are locked. The caller must release them, which checks their due time, limits
and fair share.
"""


def keys_of(jobs: Iterable[NewJob]) -> list[tuple[bytes, str]]:
    """Return (job id, order key) for each job that must run in order with other jobs of the same key."""
    return [(job.id, job.options.order) for job in jobs if job.options.order is not None]


def join(jobs: Sequence[tuple[bytes, str]]) -> SqlScript[None]:
    """Queue each new job behind the other jobs with its order key. Such jobs run one at a time.

    `jobs` holds (id, order key) pairs of jobs that were just written to the table `waiting`. Other ids are ignored. The
    jobs keep the given order, and get their final places when the transaction commits. No order key is locked, because
    the application's transaction may stay open for long.
    """
    for first in range(0, len(jobs), MAX_JOBS_PER_JOIN):
        yield SqlStep(
            "order_join", [{"job_id": job_id, "key": key} for job_id, key in jobs[first : first + MAX_JOBS_PER_JOIN]]
        )


def start(keys: Iterable[str]) -> SqlScript[Heads]:
    """For each of these order keys that has no current job, make its first waiting job the current one.

    Jobs with the same order key run one at a time.
    """
    return (yield from _advance((yield from _lock_or_create(keys))))


def rejoin(jobs: Mapping[bytes, str], awaited: Collection[bytes]) -> SqlScript[Heads]:
    """Queue retried jobs again under their order keys, after later jobs with those keys have gone ahead of them.

    Jobs with the same order key run one at a time. `jobs` maps job ids to order keys, and these jobs must just have
    been written to the table `waiting`.

    A retried job normally goes to the end. The jobs in `awaited` go to the front, because other jobs depend on them,
    and a dependent job ahead of them would wait forever. They even go before the key's current job, if that job is
    still waiting for its parents. Raises Contended if another transaction has locked that job.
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
            "This job must run in order with other jobs that have the same order key, and another transaction is "
            "changing the first of those jobs right now. Nothing was retried. Try again."
        )
    back = [{"job_id": job_id, "key": key} for key, job_id, _ in heads]
    yield SqlStep("order_step_back", back)
    yield SqlStep("order_jump", [*back, *reversed(first)])
    return (yield from _advance(sorted([*opened, *(key for key, *_ in heads)])))


def overtaken(parents: Collection[bytes]) -> SqlScript[dict[bytes, set[bytes]]]:
    """Find retried jobs that may be deadlocked with a job that depends on them, and return them by parent id.

    Jobs with the same order key run one at a time. Suppose that job B depends on the retried job A and has the same
    key. The retry normally puts A in front of B. But if the retry and B's enqueue commit at the same time, the retry
    does not see B, and A goes to the end. If B is then ahead, neither can ever run.

    Only the jobs in `parents`, and the members of the batches in `parents`, are checked.
    """
    rows = [{"parent_id": parent} for parent in sorted(parents)]
    by_parent: dict[bytes, set[bytes]] = {}
    for parent, job_id in (yield SqlStep("order_rejoined", rows, fetch=True)):
        if (yield SqlStep("order_overtaken", [{"job_id": job_id}], fetch=True)):
            by_parent.setdefault(parent, set()).add(job_id)
    return by_parent


def bring_forward(parents: Collection[bytes]) -> SqlScript[Heads]:
    """Move retried jobs ahead of all other jobs with their order key, if they may be stuck behind a dependent job.

    The function `overtaken` finds such jobs among `parents`. Those that are locked are skipped. Raises Contended if
    another transaction has locked a job that would have to move back.
    """
    late = sorted(set[bytes]().union(*(yield from overtaken(parents)).values()))
    held = yield SqlStep("order_lock_waiting", [{"job_id": job_id} for job_id in late], fetch=True)
    keys = {row[0]: row[1] for row in held}
    return (yield from rejoin(keys, keys)) if keys else {}


def lock(job_ids: Sequence[bytes]) -> SqlScript[dict[bytes, str]]:
    """Lock each order key whose current job is one of these jobs. Return the keys by job id.

    Jobs with the same order key run one at a time, and the current job is the one whose turn it is.
    """
    rows = yield SqlStep("order_lock", [{"job_id": job_id} for job_id in job_ids], fetch=True)
    return {job_id: key for key, job_id in rows}


def leave(job_ids: Sequence[bytes]) -> SqlScript[Heads]:
    """End the turn of these jobs, each of which is first in its order key. Return the jobs whose turn it is now.

    Jobs with the same order key run one at a time.
    """
    rows = yield SqlStep("order_leave", [{"job_id": job_id} for job_id in job_ids], fetch=True)
    return (yield from _advance(sorted(key for (key,) in rows)))


def continuing(dead: Sequence[bytes]) -> SqlScript[list[bytes]]:
    """Return the dead jobs whose options let later jobs with the same order key run."""
    rows = yield SqlStep("job_options", [{"job_id": job_id} for job_id in dead], fetch=True)
    return [job_id for job_id, options in rows if options_of(options).order_continues]


def _lock_or_create(keys: Iterable[str]) -> SqlScript[list[str]]:
    """Lock the database row of each of these order keys, and create the rows that are missing.

    Returns the keys whose rows were created. No job has been chosen to run first for those yet.
    """
    return [key for (key,) in (yield SqlStep("order_open", [{"keys": _json(sorted(set(keys)))}], fetch=True))]


def _advance(keys: Sequence[str]) -> SqlScript[Heads]:
    """Give the turn to the next job of each of these order keys, and delete the keys that have no jobs left.

    Jobs with the same order key run one at a time. The caller must have locked the keys.
    """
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
