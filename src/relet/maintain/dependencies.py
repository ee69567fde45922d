"""Finish the work on dependencies that an enqueue or a settle has left."""

from __future__ import annotations

from relet.maintain.protocol import BATCH, BATCH_PAUSE_US, MAX_BATCHES
from relet.runtime.clock import MS, SECOND
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store


class ResolveDependencies:
    """Link newly enqueued jobs to the jobs that they depend on.

    An enqueue normally does this itself, but not when it runs inside the application's own transaction.
    """

    name = "resolve dependencies"
    every_us = SECOND
    runs_when = PendingWork.UNRESOLVED

    def run(self, store: Store) -> int | None:
        for _ in range(MAX_BATCHES):
            if store.resolve_dependencies(BATCH) < BATCH:
                return None
        return MS


class ProcessFanOut:
    """Tell dependent jobs that their parent job has finished.

    The transaction that finishes the parent normally does this. This task takes over if there are too many dependent
    jobs for one transaction, or if an application's open transaction was in the way.
    """

    name = "notify children"
    every_us = SECOND
    runs_when = PendingWork.FAN_OUT

    def run(self, store: Store) -> int | None:
        return BATCH_PAUSE_US if store.continue_fan_out() else None
