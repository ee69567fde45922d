"""Lines advance: jobs join them, and the end of a head makes the next job the head. Scripts without I/O.

Only a head ever leaves `waiting`, so claims know nothing of order.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from relet.job.job import NewJob
from relet.store.engine.options import options_of
from relet.store.engine.script import Step, Steps

JOINED = 1_000
"""Jobs in one arrival: no more than a step of the sequence `order_seq`."""

Heads = dict[bytes, int]
"""New heads, with their flags, that are held in `waiting`: the caller lets them go, to their due time, limits or share."""


def keys_of(jobs: Iterable[NewJob]) -> list[tuple[bytes, str]]:
    """Id and order key of those that have one."""
    return [(job.id, job.options.order) for job in jobs if job.options.order is not None]


def join(jobs: Sequence[tuple[bytes, str]]) -> Steps[None]:
    """Put jobs (id, key) that were just written into `waiting` at the end of their lines, in this order, as of the commit.

    Locks nothing, for a caller's transaction may stay open. Ids that were not written are passed over."""
    for first in range(0, len(jobs), JOINED):
        yield Step("order_join", [{"job_id": job_id, "key": key} for job_id, key in jobs[first : first + JOINED]])


def start(keys: Iterable[str]) -> Steps[Heads]:
    """Give a head to those of these lines that have none."""
    opened = yield Step("order_open", [{"keys": _json(sorted(set(keys)))}], fetch=True)
    return (yield from _advance([key for (key,) in opened]))


def lock(job_ids: Sequence[bytes]) -> Steps[dict[bytes, str]]:
    """Lock the lines of those of these jobs that are heads; their keys."""
    rows = (yield Step("order_lock", [{"job_id": job_id} for job_id in job_ids], fetch=True)) if job_ids else []
    return {job_id: key for key, job_id in rows}


def leave(job_ids: Sequence[bytes]) -> Steps[Heads]:
    """The lines of which these jobs are heads go on without them."""
    return (yield from _advance(sorted((yield from lock(job_ids)).values())))


def continuing(dead: Sequence[bytes]) -> Steps[list[bytes]]:
    """Those of these dead jobs that do not block their lines."""
    rows = (yield Step("job_options", [{"job_id": job_id} for job_id in dead], fetch=True)) if dead else []
    return [job_id for job_id, options in rows if options_of(options).order_continues]


def _advance(keys: Sequence[str]) -> Steps[Heads]:
    """The next job of each of these lines, which are locked, becomes its head."""
    if not keys:
        return {}
    found = yield Step("order_advance", [{"keys": _json(keys)}], fetch=True)
    if empty := [key for key, head, _ in found if head is None]:
        yield Step("order_close", [{"keys": _json(empty)}])
    others = {head for _, head, is_ready in found if head is not None and not is_ready}
    if undecided := sorted((head, key) for key, head, is_ready in found if head is not None and is_ready is None):
        named = [{"keys": _json([key for _, key in undecided])}]
        yield Step("order_ready", named)
        others -= {head for (head,) in (yield Step("order_readied", named, fetch=True))}
    rows = (yield Step("order_front", [{"job_id": head} for head in sorted(others)], fetch=True)) if others else []
    return {head: flags for head, flags, edges in rows if edges <= 0}


def _json(texts: Sequence[str]) -> str:
    return msgspec.json.encode(texts).decode()
