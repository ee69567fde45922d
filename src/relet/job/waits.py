"""What a waiting job waits for, in sentences for people. Pure."""

from __future__ import annotations

from uuid import UUID

import msgspec

from relet.job.state import State

NAMED = 3
"""How many parents a sentence names before it says "and 7 more"."""


class Dependency(msgspec.Struct, frozen=True):
    """A job or a batch that a waiting job comes after."""

    id: bytes
    name: str
    """Its task, or the batch's label."""
    is_batch: bool
    state: str
    """Where it stands; of a batch: open, succeeded, failed."""
    is_before: bool = False
    """It has the same unique key, and the job is the next run."""


def waits_for(parents: tuple[Dependency, ...], left: int, total: int, job_id: UUID) -> list[str]:
    """Why a job waits that comes after others. `parents` are those that have not ended, the first of `left`."""
    if not left:
        return [f"It waits, and for nothing that is known. The next sweep lets it go. See it: relet jobs show {job_id}"]
    kind = "batch" if total == 1 and parents and parents[0].is_batch else "job" if total == 1 else "jobs"
    count = f"1 {kind}" if total == 1 else f"{left} of {total} {kind}"
    names = ", ".join(_named(parent) for parent in parents[:NAMED])
    more = f" and {left - NAMED:,} more" if left > NAMED else ""
    return [f"It waits for {count}: {names}{more}. {_advice(parents, job_id)}"]


def _named(parent: Dependency) -> str:
    what = (
        f"batch {parent.name or UUID(bytes=parent.id)}" if parent.is_batch else f"{parent.name} {UUID(bytes=parent.id)}"
    )
    return f"{what} ({parent.state}{', with the same unique key' if parent.is_before else ''})"


def _advice(parents: tuple[Dependency, ...], job_id: UUID) -> str:
    dead = next((parent for parent in parents if parent.state == State.DEAD), None)
    if dead is not None:
        parent = UUID(bytes=dead.id)
        return f"The dead one must be run again: relet dead retry {parent}; or give this one up: relet jobs cancel {job_id}"
    first = parents[0]
    if first.is_batch:
        return f"See how far it is: relet batches show {UUID(bytes=first.id)}"
    return f"See why the first has not ended: relet jobs why {UUID(bytes=first.id)}"
