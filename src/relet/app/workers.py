"""`app.workers` lists and controls workers, and `app.leases` lists running jobs.

Both are the Python interface to `relet.operations.workers`.
"""

from __future__ import annotations

from uuid import UUID

from relet.app.base import AdminNamespace
from relet.job.duration import Duration, exact_us, to_us
from relet.operations import workers
from relet.operations.python import run_operation
from relet.records.health import ScaleHint
from relet.records.workers import LeaseInfo, RecoveredWorker, WorkerInfo

__all__ = ["LeaseInfo", "Leases", "RecoveredWorker", "WorkerInfo", "Workers"]


class Workers(AdminNamespace):
    """`app.workers`: the registry of worker processes."""

    def list(self, *, ended_within: Duration = 0) -> list[WorkerInfo]:
        """List live workers, workers that missed their heartbeats, and workers that exited within `ended_within`."""
        return run_operation(self._app, workers.ls, ended_within=ended_within).workers

    def wanted(self, queue: str = "", *, within: Duration = "30s", slots: int = 0) -> ScaleHint:
        """Estimate how many workers you need, for example to drive an autoscaler.

        - `queue`: the queue to estimate for. The default is all queues.
        - `within`: the longest that a job should wait to start, 30 seconds by default.
        - `slots`: how many jobs each worker runs at once. The default, 0, uses the average of the current workers.
        """
        from relet.operations import health

        return run_operation(
            self._app, health.scale, queue=queue, within=exact_us(to_us(within, name="within")), slots=slots
        )

    def drain(self, worker: UUID | str, *, by: str = "") -> list[UUID]:
        """Ask a worker, by id or name, to take no new jobs, finish its running ones, and exit.

        Several workers may have the same name, so the call returns the ids of all that it asked. Raises NotFound if
        there is no such worker.
        """
        return run_operation(self._app, workers.drain, by, worker=worker).sessions

    def stop(self, worker: UUID | str, *, by: str = "") -> list[UUID]:
        """Ask a worker to requeue its running jobs and exit now. Raises NotFound if there is no such worker."""
        return run_operation(self._app, workers.stop, by, worker=worker).sessions

    def promote(self, worker: UUID | str, *, by: str = "") -> UUID:
        """Make a spare (standby) worker the active one, as in a manual failover.

        Workers with the same `seat` setting form a failover group, in which only one worker runs jobs. The worker that
        was active until now finishes its running jobs, and takes no new ones.

        Raises NotFound if there is no such worker, and Refused if it is not a standby.
        """
        return run_operation(self._app, workers.promote, by, worker=worker).sessions[0]


class Leases(AdminNamespace):
    """`app.leases`: the jobs that are running now, each with the worker that runs it."""

    def list(self, limit: int = 1000) -> list[LeaseInfo]:
        """List the running jobs with their workers, the longest-running first."""
        return run_operation(self._app, workers.leases, limit=limit).leases
