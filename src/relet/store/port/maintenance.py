"""Store methods that find background work, make due jobs ready and delete old data.

The rules for all store methods are in `store.py`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from relet.job.lateness import StartLimits
from relet.rules.retention import Retention, WorkerRetention
from relet.store.port.pending_work import PendingWork
from relet.store.port.values import Backlog, EndedLateJobs, LanePosition, LaneSearch, Pruned


class MaintenancePort(Protocol):
    """Store methods for the periodic maintenance that every worker runs."""

    def promote(self, limit: int) -> list[tuple[str, int]]:
        """Move up to `limit` scheduled jobs that are due to `ready`, and return (queue, count) pairs.

        If a circuit breaker has closed, up to `limit` of the jobs that it had postponed are also rescheduled to run
        soon.
        """
        ...

    def end_late_jobs(
        self, session_id: bytes, backlog: Backlog, tasks: Mapping[str, StartLimits], limit: int, *, overtake: bool
    ) -> EndedLateJobs:
        """End those of the first `limit` jobs of a backlog that have expired or passed their deadline.

        They end as if this worker had claimed them, but use nothing of any limit. `tasks` holds the worker's tasks, with
        their expiries and deadlines. Jobs of other tasks and of paused queues are left alone.

        With `overtake`, if the whole batch was late, the first jobs that are too young to be late move to the front.
        Finding them reads the whole backlog.
        """
        ...

    def stuck_lanes(self, session_id: bytes) -> list[LanePosition]:
        """Return the front of each lane whose first job no live worker may take, unless its queue is paused."""
        ...

    def end_stuck_jobs(
        self, session_id: bytes, start: LanePosition, tasks: Mapping[str, StartLimits], limit: int
    ) -> LaneSearch:
        """Read up to `limit` jobs of a lane, and end the late ones that no live worker may take, as `end_late_jobs` does."""
        ...

    def newer_peers(self, session_id: bytes, most: int) -> int:
        """Count the live workers that started after this one and have the same tasks, queues and version, up to `most`."""
        ...

    def pending_work(
        self, soon_us: int, depth_us: int, session_id: bytes | None = None, tasks: Sequence[str] = ()
    ) -> frozenset[PendingWork]:
        """Return the kinds of background work that are due now or within `soon_us`, using one query.

        - `depth_us`: how often the queue lengths must be recorded.
        - `tasks`: the tasks whose jobs the caller can import from the table `inbox`, where other programs insert jobs
          with plain SQL.
        """
        ...

    def next_due(self) -> int | None:
        """Return the time at which the next scheduled job is due, or None if there is none."""
        ...

    def prune(self, finished_older_us: int, dead_older_us: int, limit: int, after: bytes | None = None) -> Pruned:
        """Delete up to `limit` finished jobs and resolved dead letters older than the given ages.

        The same call deletes a batch of each other kind of expired data, such as unused limit keys and old metrics.

        Pass the previous batch's `position` as `after` to continue it. The call then neither reads the jobs that were
        kept again, nor creates or drops partitions.
        """
        ...

    def recorded_retention(self) -> list[WorkerRetention]:
        """Return the retention that workers have recorded, also if they have exited."""
        ...

    def longest_retention(self) -> Retention:
        """Return the longest periods that workers ask for. No process may delete anything younger."""
        ...

    def forget_retention(self, session_ids: Sequence[bytes]) -> None:
        """Remove the recorded retention of these workers, unless they are still registered."""
        ...
