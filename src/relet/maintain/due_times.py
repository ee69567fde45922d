"""Correct the due times of retries and schedules that were computed with a wrong clock or outdated time zone rules.

Workers do this periodically in the background.
"""

from __future__ import annotations

from relet.maintain.protocol import BATCH, BATCH_PAUSE_US
from relet.runtime.clock import HOUR, SECOND
from relet.store.port.store import Store

SCHEDULES_PER_RUN = 100
SCHEDULES_PAUSE_US = 5 * SECOND


class CorrectRetries:
    """Reschedule retries that would wait too long because the database's clock was wrong.

    For example, a clock that was an hour ahead has scheduled them an hour late. Each such retry is changed to wait only
    its normal delay, counted from now.
    """

    name = "correct retry times"
    every_us = 30 * SECOND

    def run(self, store: Store) -> int | None:
        return BATCH_PAUSE_US if store.correct_retries(BATCH) >= BATCH else None


class CorrectSchedules:
    """Recompute the next due time of each cron schedule, because the rules of its time zone may have changed.

    Python caches time zone rules, so a change is usually noticed only after a worker restarts. A change is
    announced days ahead, so the schedules are checked slowly, and thousands of them do not burden a worker's start.
    """

    name = "correct schedule times"
    every_us = HOUR

    def __init__(self) -> None:
        self._after: tuple[int, str] | None = None

    def run(self, store: Store) -> int | None:
        self._after = store.correct_schedules(self._after, SCHEDULES_PER_RUN)
        return SCHEDULES_PAUSE_US if self._after else None
