"""Snapshots of the conditions that decide whether a job can run: pauses, leases and workers."""

from __future__ import annotations

from collections.abc import Collection, Iterable

import msgspec

from relet.job.requirements import unmet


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
    """Return whether a worker with these `queues` takes jobs from `queue`. An empty list or "*" means all queues."""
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
    """Above 0, this is a fallback worker, which takes only jobs that have already waited a while."""
    verb: str = ""
    """The command that an operator has sent to the worker: "drain", "stop", or an empty string if there is none."""
    of_queue: int = 0
    """The number of this worker's running jobs that count against the concurrency limit of the snapshot's queue."""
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
        return serves(self.queues, queue)

    def can_run(self, task: str, queue: str, needs: Iterable[str]) -> bool:
        """Return whether the worker serves the queue, has the task registered, and meets the requirements `needs`."""
        return self.serves(queue) and task in self.tasks and not unmet(needs, self.offers, self.tasks)
