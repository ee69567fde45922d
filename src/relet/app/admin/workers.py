"""`app.workers` and `app.leases`, the Python interface to `relet.operations.workers`."""

from __future__ import annotations

import builtins
from uuid import UUID

from relet.app.admin.base import AdminNamespace
from relet.formats.duration import Duration, exact_us, to_us
from relet.operations import workers
from relet.operations.python import run_operation
from relet.records.health import ScaleHint
from relet.records.workers import LeaseInfo, RecoveredWorker, WorkerInfo

__all__ = ["LeaseInfo", "Leases", "RecoveredWorker", "WorkerInfo", "Workers"]


class Workers(AdminNamespace):
    """Use `app.workers` to list the worker processes, and to ask them to shut down."""

    def list(self, *, ended_within: Duration = 0) -> list[WorkerInfo]:
        """List the workers, including those that have stopped sending heartbeats.

        Workers that have exited are left out, unless they did so within the duration `ended_within`, such as "1h".
        """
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

    def drain(self, worker: UUID | str, *, by: str = "") -> builtins.list[UUID]:
        """Ask a worker, by id or name, to take no new jobs, finish its running ones, and exit.

        The worker waits for its jobs without a limit, until a signal starts its `grace` or you call `stop`.

        If several workers have the name that you pass, all of them are asked to shut down. Returns the ids of those
        workers. Raises NotFound if there is no such worker.
        """
        return run_operation(self._app, workers.drain, by, worker=worker).sessions

    def stop(self, worker: UUID | str, *, by: str = "") -> builtins.list[UUID]:
        """Ask a worker to requeue its running jobs and exit now. Raises NotFound if there is no such worker."""
        return run_operation(self._app, workers.stop, by, worker=worker).sessions

    def promote(self, worker: UUID | str, *, by: str = "") -> UUID:
        """Make a spare (standby) worker the active one, as in a manual failover.

        Workers with the same value for the setting `seat` form a failover group, in which only one runs jobs. When
        you promote another worker, the previously active one finishes its running jobs, and takes no new ones.

        Raises NotFound if there is no such worker, and Refused if it is not standing by for an active one.
        """
        return run_operation(self._app, workers.promote, by, worker=worker).sessions[0]

    def forget(self, worker: str, *, by: str = "") -> builtins.list[UUID]:
        """Forget the `keep_…` settings of a retired worker, by name, so that the periods of the other workers apply.

        The history that only this worker wanted to keep is then deleted. The call returns the ids of all exited workers
        that had the same queues and the same settings, because those are forgotten too.

        Raises Refused if the worker is still running, and NotFound if nothing is remembered of it.
        """
        return run_operation(self._app, workers.forget, by, worker=worker).sessions


class Leases(AdminNamespace):
    """Use `app.leases` to see which jobs are running now, and which worker runs each of them."""

    def list(self, limit: int = 1000) -> list[LeaseInfo]:
        """List the running jobs with their workers, the longest-running first."""
        return run_operation(self._app, workers.leases, limit=limit).leases
