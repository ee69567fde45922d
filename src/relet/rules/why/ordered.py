"""Build the `relet why` messages that say which jobs a job is waiting for, and which schedule created it.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote
from typing import NamedTuple
from uuid import UUID

import msgspec

from relet.formats.textsafe import one_line
from relet.job.job import Fired
from relet.job.state import State
from relet.job.stored_texts import BACKFILL_PREFIX, DUE
from relet.rules.why.words import MAX_LISTED, format_time

_CAP = 10_000


class Dependency(msgspec.Struct, frozen=True):
    """A parent job or batch that a waiting job depends on."""

    id: bytes
    name: str
    """The parent job's task, or the batch's label."""
    is_batch: bool
    state: str
    """The state of the job or batch that is being waited for. For a batch, it is open, succeeded or failed."""
    is_previous_run: bool = False
    """True if this dependency is an earlier job with the same unique key. Relet added the dependency, not the user."""


def explain_dependencies(parents: tuple[Dependency, ...], left: int, total: int, job_id: UUID) -> list[str]:
    """Explain which jobs or batches a job depends on and is still waiting for.

    Of its `total` dependencies, `left` are unfinished. `parents` holds the first few unfinished ones.
    """
    if not left:
        return [f"It has no unfinished dependencies, so a worker will release it. See it: relet jobs show {job_id}"]
    kind = "batch" if total == 1 and parents and parents[0].is_batch else "job" if total == 1 else "jobs"
    count = f"1 {kind}" if total == 1 else f"{left} of {total} {kind}"
    names = ", ".join(_describe_parent(parent) for parent in parents[:MAX_LISTED])
    more = f" and {left - MAX_LISTED:,} more" if left > MAX_LISTED else ""
    return [f"It waits for {count}: {names}{more}. {_advice(parents, job_id)}"]


def _describe_parent(parent: Dependency) -> str:
    what = (
        f"batch {parent.name or UUID(bytes=parent.id)}" if parent.is_batch else f"{parent.name} {UUID(bytes=parent.id)}"
    )
    return f"{what} ({parent.state}{', with the same unique key' if parent.is_previous_run else ''})"


def _advice(parents: tuple[Dependency, ...], job_id: UUID) -> str:
    dead = next((parent for parent in parents if parent.state == State.DEAD), None)
    if dead is not None:
        parent = UUID(bytes=dead.id)
        return f"Retry the dead job: relet dead retry {parent}; or cancel this one: relet jobs cancel {job_id}"
    failed_batch = next((parent for parent in parents if parent.is_batch and parent.state == "failed"), None)
    if failed_batch is not None:
        batch = UUID(bytes=failed_batch.id)
        return f"Retry its dead jobs (see: relet batches show {batch}), or cancel this one: relet jobs cancel {job_id}"
    first = parents[0]
    if first.is_batch:
        return f"See its progress: relet batches show {UUID(bytes=first.id)}"
    return f"See why the first has not finished: relet jobs why {UUID(bytes=first.id)}"


class OrderPosition(NamedTuple):
    """A job's place in a sequence of jobs that must run one after another, because they share an order key.

    The first job of the sequence is called the head.
    """

    key: str
    is_head: bool
    others: int
    """The number of jobs ahead of this job with the same order key, not counting the first in line.

    If this job is itself the first in line, this counts the jobs behind it.
    """
    head: tuple[UUID, str, State] | None = None
    """The id, task and state of the first job with this job's order key. Such jobs run one at a time, in order.

    None if this job is the first, or if the store has not chosen the first job yet.
    """


def explain_order_wait(place: OrderPosition) -> str:
    """Explain that a job is waiting for an earlier one, because jobs with the same order key run one at a time."""
    line = f"It waits in line {one_line(place.key)}"
    key = quote(place.key)
    if place.head is None:
        return f"{line}, which any live worker starts within a second. See whether there is one: relet workers ls"
    head, task, state = place.head
    if state in (State.SUCCEEDED, State.CANCELLED):
        return (
            f"{line}, whose first job {head} has finished. A live worker of this version will release the next job. "
            f"Do it now: relet lines release {key} --head {head}"
        )
    more = f", and {_capped_count(place.others)} more" if place.others else ""
    behind = f"{line} behind job {head} ({one_line(task)}), which is {state}{more}"
    if state is State.DEAD:
        return (
            f"{behind}. The line is blocked until you retry or skip that job: relet lines retry {key}; "
            f"relet lines skip {key}"
        )
    return f"{behind}. See why that job has not finished: relet why {head}"


def explain_jobs_behind(place: OrderPosition | None) -> Iterator[str]:
    """Yield a sentence about the jobs that must run after this one because they share its order key, if any."""
    if place is not None and place.is_head and place.others:
        yield (
            f"It is the first job in line {one_line(place.key)}, with {_capped_count(place.others)} waiting behind it. "
            f"See them: relet lines show {quote(place.key)}"
        )


def _capped_count(jobs: int) -> str:
    return f"{jobs:,}{'+' if jobs >= _CAP else ''}"


def explain_origin(fire: Fired | None) -> Iterator[str]:
    """Yield a sentence about the schedule that created the job, or nothing if it was enqueued directly."""
    if fire is None:
        return
    name = one_line(fire.schedule)
    at = format_time(fire.due_at)
    if fire.cause == DUE:
        what = f"for its due time {at}"
    elif fire.cause.startswith(BACKFILL_PREFIX):
        what = f"for its due time {at}, backfilled by {one_line(fire.cause.removeprefix(BACKFILL_PREFIX))}"
    else:
        what = f"at {at}, {one_line(fire.cause)}"
    missed = ""
    if fire.missed:
        missed = f"; {fire.missed:,} earlier due {'time was' if fire.missed == 1 else 'times were'} missed"
    yield f"Schedule {name} created it {what}{missed}. See the schedule: relet why {quote(fire.schedule)}"
