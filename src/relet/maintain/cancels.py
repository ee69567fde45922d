"""Cancel the jobs whose run ended before their worker saw the request to cancel them."""

from __future__ import annotations

from relet.maintain.protocol import BATCH
from relet.runtime.clock import MS, SECOND
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store


class HonourCancels:
    """Cancel the jobs that were rescheduled while a request to cancel them was pending.

    For example, a running job may fail and be scheduled for a retry just as it is being cancelled. Without this task,
    it would not be cancelled until the retry is due.
    """

    name = "honour cancels"
    every_us = SECOND
    runs_when = PendingWork.CANCELS

    def run(self, store: Store) -> int | None:
        return MS if store.honour_cancels(BATCH) == BATCH else None
