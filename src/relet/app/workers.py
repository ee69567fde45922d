"""`app.workers` and `app.leases`: Python's door to `relet.operations.workers`."""

from __future__ import annotations

from uuid import UUID

from relet.job.duration import Duration, exact_us, to_us
from relet.operations import workers
from relet.operations.python import Steered, do
from relet.records.health import ScaleHint
from relet.records.workers import LeaseInfo, RecoveredWorker, WorkerInfo

__all__ = ["LeaseInfo", "Leases", "RecoveredWorker", "WorkerInfo", "Workers"]


class Workers:
    """`app.workers`: the registry of worker processes."""

    def __init__(self, app: Steered) -> None:
        self._app = app

    def list(self, *, ended_within: Duration = 0) -> list[WorkerInfo]:
        """Living and lapsed ones, and those that ended lately."""
        return do(self._app, workers.ls, ended_within=ended_within).workers

    def wanted(self, queue: str = "", *, within: Duration = "30s", slots: int = 0) -> ScaleHint:
        """How many workers a queue needs, or all queues, so that no job waits longer than `within`."""
        from relet.operations import health

        return do(self._app, health.scale, queue=queue, within=exact_us(to_us(within, name="within")), slots=slots)

    def drain(self, worker: UUID | str, *, by: str = "") -> list[UUID]:
        """Ask a worker, by id or name, to claim no more, finish what it runs, and go.

        A name may stand for several; returns the ids. Raises NotFound.
        """
        return do(self._app, workers.drain, by, worker=worker).sessions

    def stop(self, worker: UUID | str, *, by: str = "") -> list[UUID]:
        """Ask it to go now: what it runs is given back. Raises NotFound."""
        return do(self._app, workers.stop, by, worker=worker).sessions

    def promote(self, worker: UUID | str, *, by: str = "") -> UUID:
        """Let this worker, which stands by, have the seat that it names. Who has it now claims nothing more, and finishes what it
        runs. Raises NotFound, and Refused if it does not stand by."""
        return do(self._app, workers.promote, by, worker=worker).sessions[0]


class Leases:
    """`app.leases`: the jobs that are held now."""

    def __init__(self, app: Steered) -> None:
        self._app = app

    def list(self, limit: int = 1000) -> list[LeaseInfo]:
        """The oldest claim first."""
        return do(self._app, workers.leases, limit=limit).leases
