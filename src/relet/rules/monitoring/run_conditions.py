"""Snapshots of the conditions that decide whether a job can run: pauses, leases and workers.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

import msgspec


class Pause(msgspec.Struct, frozen=True):
    """An operator's pause of a queue or of other work: when it began, who requested it and why, and when it ends."""

    at: int
    by: str = ""
    reason: str = ""
    resume_at: int | None = None


class Closed(msgspec.Struct, frozen=True):
    """Records that a queue refuses new jobs: since when, who requested that, and why."""

    at: int
    by: str = ""
    reason: str = ""


class ClaimLease(msgspec.Struct, frozen=True):
    """Details of a running job's current run, including the state of its worker's lease."""

    worker: str
    claimed_at: int
    renewed_at: int | None
    """The time of the worker's last heartbeat, or None if the worker is no longer registered in the store."""
    lease_us: int
    live: bool
    """Whether the job's worker is still registered and its lease has not expired, according to the store's clock."""
    waits_for_lock: bool = False
    """True if the worker is live only by its lease file, because it cannot get SQLite's write lock."""


def serves(queues: Collection[str], queue: str) -> bool:
    """Return whether a worker that is configured with the list `queues` takes jobs from `queue`.

    The worker takes jobs from all queues if the list is empty or contains "*".
    """
    return not queues or queue in queues or "*" in queues


class LiveWorker(msgspec.Struct, frozen=True):
    """A worker whose lease is valid."""

    name: str
    queues: frozenset[str]
    tasks: frozenset[str]
    offers: frozenset[str]
    slots: int
    held: int
    tier: int = 0
    """Makes this a fallback worker if it is above 0.

    A worker of tier 0 takes jobs at once. A worker of a higher tier takes only jobs that have already waited a while.
    """
    verb: str = ""
    """The command that an operator has sent to the worker: "drain", "stop", or an empty string if there is none."""
    of_queue: int = 0
    """The number of jobs that this worker is running from the queue for which this snapshot was taken.

    These jobs count against that queue's concurrency limit.
    """
    seat: str = ""
    holder: str = ""
    """The name of the active worker in this worker's failover group.

    Workers with the same `seat` setting form such a group. Only one of them takes jobs, and the others wait to take
    over.
    """
    standby: bool = False
    """Whether the worker is a spare in a failover group. It takes no jobs until it replaces the group's active worker.
    """

    def serves(self, queue: str) -> bool:
        """Return whether the worker takes jobs from this queue."""
        return serves(self.queues, queue)

    def can_run(self, task: str, queue: str, needs: Iterable[str]) -> bool:
        """Return whether the worker serves the queue, has the task registered, and meets the requirements `needs`."""
        return self.serves(queue) and task in self.tasks and self.offers.issuperset(needs)
