"""Snapshots of the conditions that decide whether a job can run: pauses, leases and workers.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

import msgspec


class Pause(msgspec.Struct, frozen=True):
    """The pause of a queue or of other work, with its start time, the user who requested it, the reason and any end
    time.
    """

    at: int
    by: str = ""
    reason: str = ""
    resume_at: int | None = None


class Closed(msgspec.Struct, frozen=True):
    """The closing of a queue to new jobs, with its time, the user who requested it, and the reason."""

    at: int
    by: str = ""
    reason: str = ""


class ClaimLease(msgspec.Struct, frozen=True):
    """Details of a running job's current run, including the state of its worker's lease."""

    worker: str
    claimed_at: int
    renewed_at: int | None
    """The time of the last lease renewal, or None if the worker's session is no longer on record."""
    lease_us: int
    live: bool
    """Whether the job's worker is still registered and its lease has not expired, according to the store's clock."""


def serves(queues: Collection[str], queue: str) -> bool:
    """Return whether a worker configured with `queues` takes jobs from `queue`.

    An empty collection means all queues, and "*" means all queues that are not listed.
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
    """The worker's rank as a fallback.

    Tier 0 claims jobs at once, and higher tiers only after the jobs have waited a while.
    """
    verb: str = ""
    """The pending request to the worker: "drain", "stop", or an empty string."""
    of_queue: int = 0
    """The number of this worker's jobs that count against one queue's concurrency limit.

    The queue is the one for which `relet why` is explaining a delay.
    """
    seat: str = ""
    holder: str = ""
    """The name of the active worker in this worker's failover group (the workers with the same `seat` setting).

    Only the active worker takes jobs, and the others are standbys.
    """
    standby: bool = False
    """Whether the worker is a standby, which claims no jobs until it takes over from the active worker of its group."""

    def serves(self, queue: str) -> bool:
        """Return whether the worker takes jobs from this queue."""
        return serves(self.queues, queue)

    def can_run(self, task: str, queue: str, needs: Iterable[str]) -> bool:
        """Return whether the worker serves the queue, has the task registered, and meets the requirements `needs`."""
        return self.serves(queue) and task in self.tasks and self.offers.issuperset(needs)
