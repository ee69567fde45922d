"""Decide when a worker next tries to claim jobs.

It claims immediately while there is work. Otherwise it polls at growing intervals, or claims when the store's notifier
wakes it. This module does no I/O.
"""

from __future__ import annotations

from relet.runtime.clock import FAR_FUTURE, FAR_PAST, MS, Rng

FIRST_POLL_US = 5 * MS
SLOW_POLL_US = 40 * MS
"""The polling interval while all workers poll, so that the application's commits need not notify them."""
FIRST_POLL_WITH_NOTIFIER_US = 500 * MS
"""The initial polling interval if the store notifies workers of new jobs.

The interval can be long. After a poll that finds nothing, the store knows that this worker is idle and notifies it of
the next job.
"""
MAX_NOTIFY_DELAY_US = 20 * MS
"""The longest time that the worker waits between a new-job notification and polling for that job.

The delay grows toward this limit while notifications keep leading to polls that find no job.
"""
BACKUP_DELAY_US = 50 * MS
"""How long a worker that was notified as a backup leaves the job to the worker that was woken for it."""
HAND_OVER_US = 50 * MS
"""How long a worker may be unable to claim before it has the store wake other workers instead."""
NOTIFIED_HAND_OVER_US = 5 * MS
"""The same time if a notification is waiting for it. Most short jobs end sooner, and the worker then claims the job."""


class PollTimer:
    """Decides when a worker next polls for jobs. `exhausted` is True if the last poll found fewer than requested."""

    def __init__(self, poll_us: int, rng: Rng) -> None:
        self.exhausted = False
        self.has_notifier = False
        """True if the store notifies this worker of every new job that it may claim."""
        self.is_asleep = False
        """True if the store may wake this worker, and no other, for a new job."""
        self._backup_at = FAR_FUTURE
        self._max_poll_us = poll_us
        self._rng = rng
        self._poll_us = FIRST_POLL_US
        self._poll_at = 0
        self._notified = False
        self._notify_delay_us = 0
        self._last_claim_at = FAR_PAST

    def notify(self) -> None:
        """Note that jobs may be ready."""
        self._notified = True

    def notify_as_backup(self, now: int) -> None:
        """Poll in a moment, for a job that another worker will probably have claimed by then."""
        self._backup_at = min(self._backup_at, now + BACKUP_DELAY_US)

    def hand_over_at(self) -> int:
        """Return when a worker that cannot claim should have the store wake other workers instead."""
        if not self.is_asleep:
            return FAR_FUTURE
        return self._last_claim_at + (NOTIFIED_HAND_OVER_US if self._notified else HAND_OVER_US)

    def reset(self) -> None:
        """Poll for jobs again immediately, because the result of the last poll is outdated or missing."""
        self.exhausted = False

    def postpone(self, until: int) -> None:
        """Delay the next poll until `until`. A new-job notification still triggers a poll at once."""
        self._poll_at = max(self._poll_at, until)

    def due_at(self) -> int:
        """Return when to poll for jobs next. While more jobs are ready, that time is in the past."""
        if not self.exhausted:
            return FAR_PAST
        return self._last_claim_at + self._notify_delay_us if self._notified else min(self._poll_at, self._backup_at)

    def record_claim(
        self, found: int, *, exhausted: bool, now: int, is_awake: bool = False, slowly: bool = False
    ) -> None:
        """Schedule the next poll for jobs, after a poll has returned `found` jobs.

        - `exhausted`: the poll took all jobs that were ready.
        - `is_awake`: the store considers this worker busy, and so will not notify it of new jobs. The worker must then
          keep polling at the shortest interval, or at `SLOW_POLL_US` if `slowly` is set.
        """
        polled = not self.exhausted or now >= self._poll_at
        expects_more = found > 0 or is_awake
        if expects_more:
            self._notify_delay_us = 0
            self._poll_us = min(SLOW_POLL_US, self._max_poll_us) if slowly else FIRST_POLL_US
        elif exhausted and self._notified:
            self._notify_delay_us = min(max(MS, self._notify_delay_us * 2), MAX_NOTIFY_DELAY_US)
        if (
            exhausted
            and not expects_more
            and self.has_notifier
            and self._poll_us < min(FIRST_POLL_WITH_NOTIFIER_US, self._max_poll_us)
        ):
            self._poll_us = min(FIRST_POLL_WITH_NOTIFIER_US, self._max_poll_us)
            polled = True
        if exhausted and (polled or expects_more):
            self._poll_at = now + self._rng.randint(self._poll_us // 2, self._poll_us)
            self._poll_us = min(self._poll_us * 2, self._max_poll_us)
        self.exhausted = exhausted
        self._notified = False
        self._backup_at = FAR_FUTURE
        self._last_claim_at = now
