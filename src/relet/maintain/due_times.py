"""Maintenance tasks that correct due times which were computed with a wrong clock or with outdated time zone rules."""

from __future__ import annotations

from relet.maintain.tasks import BATCH, BATCH_PAUSE_US
from relet.runtime.clock import HOUR, SECOND
from relet.store.port.store import Store


class CorrectRetries:
    """Move retries earlier if they were scheduled while the store's clock was ahead.

    Such a retry then waits for its usual delay, counted from now.
    """

    name = "correct retry times"
    every_us = 30 * SECOND

    def run(self, store: Store) -> int | None:
        return BATCH_PAUSE_US if store.correct_retries(BATCH) >= BATCH else None


class CorrectSchedules:
    """Compute the next due time of each cron schedule again, because the rules of its time zone may have changed.

    Python caches the rules of a zone, so the first run after a worker's start is the one that usually finds a change.
    """

    name = "correct schedule times"
    every_us = HOUR

    def __init__(self) -> None:
        self._after = ""

    def run(self, store: Store) -> int | None:
        self._after = store.correct_schedules(self._after, BATCH) or ""
        return BATCH_PAUSE_US if self._after else None
