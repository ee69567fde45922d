"""The interface of a maintenance task, and the batch sizes that the tasks share."""

from __future__ import annotations

from typing import Protocol

from relet.runtime.clock import MS, SECOND
from relet.store.port.store import Store

BATCH = 500
BATCH_PAUSE_US = 20 * MS
"""The pause between two large transactions, which lets other writers proceed."""
MAX_BATCHES = 20
"""How many batches a maintenance task processes before it pauses, so that it does not delay the other tasks."""
MAX_TRANSACTION_US = 60 * SECOND
"""How long a transaction that writes a dead letter is assumed to take at most.

A scan for new dead letters looks back this far, to find the ones that were committed late.
"""


class MaintenanceTask(Protocol):
    """Periodic housekeeping that any worker may do for the whole system.

    A maintenance task must be safe to run twice, and in two workers at once.

    To avoid needless runs, set the optional attribute `runs_when` to the kind of work that the task handles (a
    `PendingWork` member). The task then runs only while the worker's poll (`PendingCheck`) finds such work. Its runs
    are at least `every_us` microseconds apart.
    """

    @property
    def name(self) -> str: ...
    @property
    def every_us(self) -> int: ...

    def run(self, store: Store) -> int | None:
        """Do this maintenance work once. Database errors propagate.

        Return the microseconds until the next run, or None for the usual interval.
        """
        ...


class NotifyWork(Protocol):
    """The callback that wakes the worker when background housekeeping has made jobs ready."""

    def __call__(self, *, again: bool) -> None:
        """Wake the worker so that it claims jobs.

        A worker normally continues reading each queue from where it left off. Pass `again=True` to make it read from
        the start, if jobs may have appeared before that position.
        """
        ...
