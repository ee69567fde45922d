"""Decide how long history is kept when the workers of a store have different `keep_…` settings.

The longest period holds. The periods of a worker that has exited are remembered, because that worker may only be in the
middle of a deploy, or scaled to zero.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from relet.runtime.clock import HOUR

MAX_OVERLAP_US = HOUR
"""How long a new worker may run beside the one that it replaces. If the two overlap for longer, they are peers."""


class Retention(msgspec.Struct, frozen=True):
    """The settings `keep_finished`, `keep_dead` and `keep_audit`. A period of 0 asks for nothing to be kept."""

    finished_us: int = 0
    dead_us: int = 0
    audit_us: int = 0
    is_burst: bool = False
    """Whether the worker exits when no job is left. An operator may run one by hand, without the usual settings."""

    @property
    def by_setting(self) -> dict[str, int]:
        return {"keep_finished": self.finished_us, "keep_dead": self.dead_us, "keep_audit": self.audit_us}


class WorkerRetention(msgspec.Struct, frozen=True):
    """The retention that a worker recorded when it registered."""

    session_id: bytes
    worker: str
    queues: frozenset[str]
    """Empty if the worker serves all queues."""
    tasks: str
    """A JSON array, which is long and rarely needed."""
    retention: Retention
    started_at: int
    ended_at: int | None


def in_force(recorded: Sequence[WorkerRetention], now: int) -> list[WorkerRetention]:
    """Return the workers whose retention still counts, each with the periods that do.

    A remembered period lapses when the worker is replaced, or when it has been gone for that period.
    """
    # Only a worker with the same queues can replace another. Thousands of past pods may each have had their own.
    by_queues: dict[frozenset[str], list[WorkerRetention]] = {}
    for row in recorded:
        by_queues.setdefault(row.queues, []).append(row)
    current: list[WorkerRetention] = []
    for row in recorded:
        if row.ended_at is None:
            current.append(row)
        elif not any(_replaces(other, row, row.ended_at) for other in by_queues[row.queues]):
            finished, dead, audit = (us if now - row.ended_at < us else 0 for us in row.retention.by_setting.values())
            if finished or dead or audit:
                current.append(replace(row, retention=Retention(finished, dead, audit)))
    return current


def longest(workers: Sequence[WorkerRetention], at_least_us: int = 0) -> Retention:
    """Return the longest period of each kind."""
    asked = [Retention(at_least_us, at_least_us, at_least_us), *(row.retention for row in workers)]
    return Retention(
        max(one.finished_us for one in asked), max(one.dead_us for one in asked), max(one.audit_us for one in asked)
    )


def _replaces(new: WorkerRetention, old: WorkerRetention, ended_at: int) -> bool:
    if new.started_at <= max(old.started_at, ended_at - MAX_OVERLAP_US):
        return False
    if new.retention.is_burst and not old.retention.is_burst:
        return False
    # Two applications that share a store may both serve all queues. Only their tasks tell them apart.
    return (
        bool(old.queues) or new.tasks == old.tasks or not set(json.loads(new.tasks)).isdisjoint(json.loads(old.tasks))
    )
