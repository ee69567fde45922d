"""Maintenance tasks that correct due times which were computed with a wrong clock or with outdated time zone rules."""

from __future__ import annotations

from relet.maintain.tasks import BATCH, BATCH_PAUSE_US
from relet.runtime.clock import HOUR, SECOND
from relet.store.port.store import Store


class CorrectRetries:
    """Correct the due times of retries that were scheduled while the store's clock was wrongly ahead.

    Such a retry would wait too long. It is moved earlier, so that it waits for its usual delay from now.
    """

    name = "correct retry times"
    every_us = 30 * SECOND

    def run(self, store: Store) -> int | None:
        return BATCH_PAUSE_US if store.correct_retries(BATCH) >= BATCH else None


class CorrectSchedules:
    """Recompute the next due time of each cron schedule, because the rules of its time zone may have changed.

    Python caches time zone rules, so a change is usually noticed only after a worker restarts.
    """

    name = "correct schedule times"
    every_us = HOUR

    def __init__(self) -> None:
        self._after = ""

    def run(self, store: Store) -> int | None:
        self._after = store.correct_schedules(self._after, BATCH) or ""
        return BATCH_PAUSE_US if self._after else None
