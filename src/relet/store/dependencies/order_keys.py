"""Make jobs that have the same order key, such as `account:7`, run one at a time and in order.

The jobs with one key are called a "line", and the first of them is its "head". New jobs join at the end. When the head
ends, the next job becomes the head. All other jobs stay in the state `waiting`, so workers can claim jobs without
knowing about order keys.

The functions here are generators that yield SQL statements and do no I/O.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import accumulate

import msgspec

from relet.errors import Contended
from relet.job.job import NewJob, options_of, sort_id_of
from relet.store.db.db_connection import SqlScript, SqlStep
from relet.store.limits.keyed_limits import make_ready

MAX_JOBS_PER_JOIN = 1_000
"""The most jobs that one SQL statement adds to the lines of their order keys.

Each job gets a number that decides when it runs. The statement takes one value from the database sequence `order_seq`,
and counts up from it. The sequence's increment must therefore be at least this large, or two statements could assign
the same number.
"""

Heads = dict[bytes, int]
"""The jobs that have just become the first with their order key, as {job id: the job's flags}.

These jobs are locked, and still in the state `waiting`. Pass them to `release_jobs` to unblock them. A job may then
still have to wait for its due time, for a concurrency or rate limit, or for other tenants' jobs.
"""

_Age = tuple[int, bytes, bytes]
"""A job's enqueue time, sort id and id, which sort jobs from the oldest to the newest."""


def keys_of(jobs: Iterable[NewJob]) -> list[tuple[bytes, str]]:
    """Return (job id, order key) for each job that has an order key."""
    return [(job.id, job.options.order) for job in jobs if job.options.order is not None]


def join(jobs: Sequence[tuple[bytes, str]]) -> SqlScript[None]:
    """Put each new job at the end of its line.

    `jobs` holds (job id, order key) pairs, in the order in which to run them. A job is ignored unless the caller has
    just inserted it into the table `waiting`.

    The jobs get their final positions only at the commit. Assigning them now would lock the order keys for the rest of
    the transaction, which the application may keep open for a long time.
    """
    for first in range(0, len(jobs), MAX_JOBS_PER_JOIN):
        yield SqlStep(
            "order_join", [{"job_id": job_id, "key": key} for job_id, key in jobs[first : first + MAX_JOBS_PER_JOIN]]
        )


def start(keys: Iterable[str]) -> SqlScript[Heads]:
    """Choose the head of each of these lines, unless it has one already."""
    return (yield from _advance((yield from _lock_or_create(keys))))


def rejoin(jobs: Mapping[bytes, str], awaited: Collection[bytes]) -> SqlScript[Heads]:
    """Put retried jobs back in their lines.

    `jobs` maps job ids to order keys. The caller must just have written these jobs to the table `waiting`.

    A retried job normally goes to the back of the line. But if a job ahead of it depends on it, neither could run. The
    jobs in `awaited` have such dependent jobs, and therefore go to the front.

    They overtake the head only if it is still waiting for its dependencies. Raises Contended if another transaction has
    locked the head.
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
            "The job cannot be retried right now, because another transaction is changing a job with the same order "
            "key (the option order=). Nothing was retried. Try again."
        )
    back = [{"job_id": job_id, "key": key} for key, job_id, _ in heads]
    yield SqlStep("order_step_back", back)
    yield SqlStep("order_jump", [*back, *reversed(first)])
    return (yield from _advance(sorted([*opened, *(key for key, *_ in heads)])))


def restore(jobs: Sequence[tuple[bytes, str]]) -> SqlScript[list[bytes]]:
    """Put restored jobs back in line, each directly behind the last waiting job that was enqueued before it.

    `jobs` is as for `join`. The head of a line is never overtaken. Returns the jobs that went ahead of another job.
    """
    lines: dict[str, list[bytes]] = {}
    for job_id, key in jobs:
        lines.setdefault(key, []).append(job_id)
    ahead: list[bytes] = []
    jumps: list[dict[str, bytes | str]] = []
    for key, restored in sorted(lines.items()):
        waiting = yield SqlStep("order_ages", [{"key": key}], fetch=True)
        rows = yield SqlStep("order_age", [{"job_id": job_id} for job_id in restored], fetch=True)
        ages = {job_id: _age(at, job_id, options) for at, job_id, options in rows}
        front = _merged_front([_age(*row) for row in waiting], [ages[job_id] for job_id in restored])
        ahead += [job_id for job_id in front if job_id in ages]
        # Positions have no gaps, so the jobs before a restored job move forward too, unless they have left the line.
        others = [{"job_id": job_id} for job_id in sorted(front) if job_id not in ages]
        in_line = {job_id for (job_id,) in (yield SqlStep("order_lock_in_line", others, fetch=True))} | set(restored)
        jumps += [{"job_id": job_id, "key": key} for job_id in reversed(front) if job_id in in_line]
    yield from join(jobs)
    yield SqlStep("order_jump", jumps)
    return ahead


def _age(created_at: int, job_id: bytes, options: str | None) -> _Age:
    return created_at, sort_id_of(job_id, options), job_id


def _merged_front(waiting: Sequence[_Age], restored: Sequence[_Age]) -> list[bytes]:
    """Return the new front of a line, up to the last restored job that does not belong at its end."""
    # The oldest job from each position on. A line is not sorted by age, because a retried job may join its end.
    oldest = list(accumulate(reversed(waiting), min))[::-1]
    front: list[_Age] = []
    passed = 0
    for job in restored:
        position = bisect(oldest, job, lo=passed)
        if position == len(waiting):
            break
        front += [*waiting[passed:position], job]
        passed = position
    return [job_id for *_, job_id in front]


def overtaken(parents: Collection[bytes]) -> SqlScript[dict[bytes, set[bytes]]]:
    """Find retried jobs that may be deadlocked with a job that depends on them.

    For example, jobs A and B share an order key, and B depends on A. If A is retried just as B is enqueued, A can end
    up behind B instead of ahead of it. A then waits for its turn, while B waits for A.

    `parents` holds the ids of the jobs and batches to check. The result maps each id to its stuck jobs, such as A.
    """
    rows = [{"parent_id": parent} for parent in sorted(parents)]
    by_parent: dict[bytes, set[bytes]] = {}
    for parent, job_id in (yield SqlStep("order_rejoined", rows, fetch=True)):
        if (yield SqlStep("order_overtaken", [{"job_id": job_id}], fetch=True)):
            by_parent.setdefault(parent, set()).add(job_id)
    return by_parent


def bring_forward(parents: Collection[bytes]) -> SqlScript[Heads]:
    """Break the deadlocks that `overtaken` finds, by moving the retried jobs to the front of their lines.

    A retried job that another transaction has locked is skipped. Raises Contended if the job ahead of it is locked.
    """
    late = sorted(set[bytes]().union(*(yield from overtaken(parents)).values()))
    held = yield SqlStep("order_lock_waiting", [{"job_id": job_id} for job_id in late], fetch=True)
    keys = {row[0]: row[1] for row in held}
    return (yield from rejoin(keys, keys)) if keys else {}


def lock(job_ids: Sequence[bytes]) -> SqlScript[dict[bytes, str]]:
    """Lock the lines of which these jobs are the heads, so that no other transaction can change which job runs next.

    Returns {job id: order key} for those lines.
    """
    rows = yield SqlStep("order_lock", [{"job_id": job_id} for job_id in job_ids], fetch=True)
    return {job_id: key for key, job_id in rows}


def leave(job_ids: Sequence[bytes]) -> SqlScript[Heads]:
    """Unblock the jobs that are next in line behind these ended jobs. Return those that the caller must make ready."""
    rows = yield SqlStep("order_leave", [{"job_id": job_id} for job_id in job_ids], fetch=True)
    return (yield from _advance(sorted(key for (key,) in rows)))


def continuing(dead: Sequence[bytes]) -> SqlScript[list[bytes]]:
    """Return the dead jobs that do not block their lines, because their option `order_continues` is set."""
    rows = yield SqlStep("job_options", [{"job_id": job_id} for job_id in dead], fetch=True)
    return [job_id for job_id, options in rows if options_of(options).order_continues]


def _lock_or_create(keys: Iterable[str]) -> SqlScript[list[str]]:
    """Lock the row of each line, and create the missing rows. Return the keys of the new rows, which have no head."""
    return [key for (key,) in (yield SqlStep("order_open", [{"keys": _json(sorted(set(keys)))}], fetch=True))]


def _advance(keys: Sequence[str]) -> SqlScript[Heads]:
    """Choose the next head of each of these lines, which the caller has locked, and delete the empty lines."""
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
