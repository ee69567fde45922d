"""Let a running job that waits for other jobs lend its worker slot to those jobs and to their dependencies.

Without lending, a worker whose runs are all waiting would never start the jobs that they wait for. No other job starts
in a lent slot, because it might wait too, and so on without bound. Queue limits and named limits apply to a lent slot
as to any other. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from relet.job.job import Claim, ClaimKey
from relet.runtime.clock import FAR_FUTURE, MS, SECOND
from relet.store.port.values import ClaimRequest, Lane, ReadyPosition
from relet.work.claiming.actions import ClaimAwaited
from relet.work.claiming.config import WorkerConfig
from relet.work.claiming.queue_limits import WorkerLimits

FIRST_DELAY_US = 5 * MS
MAX_DELAY_US = SECOND
"""The longest delay between attempts to claim a job whose result a running job needs.

The delay starts at `FIRST_DELAY_US` and doubles.
"""

MAX_JOBS_PER_QUERY = 20
"""The maximum number of jobs to look up in one query when running jobs are waiting for other jobs.

If there are more, successive queries rotate through them.
"""

WARN_AFTER_ATTEMPTS = 8
"""After this many failed attempts to claim a job whose result a running job needs, a warning is logged.

That takes about two seconds.
"""


class SlotLending:
    """Lets a running job that waits for another job lend its worker slot to that job, and decides when to claim it."""

    def __init__(self, config: WorkerConfig) -> None:
        self._config = config
        self._waits: Mapping[ClaimKey, Collection[bytes]] = {}
        self._check_at = 0
        self._pause_us = FIRST_DELAY_US
        self._offset = 0
        self._failed_attempts = 0
        self.blocked_jobs: tuple[ReadyPosition, ...] = ()
        """The ready jobs that repeatedly could not be claimed, although running jobs need their results.

        `ConsumerThread` logs them once and then clears this attribute.
        """

    def wait(self, waits: Mapping[ClaimKey, Collection[bytes]], now: int) -> None:
        """Record which jobs each waiting run is waiting for."""
        if waits != self._waits:
            self._waits = waits
            self._check_at = now
            self._pause_us = FIRST_DELAY_US
            self._failed_attempts = 0

    def lendable_slots(self, held: int) -> int:
        """Return how many more slots can be borrowed from running jobs that are waiting for other jobs.

        `held` is the number of jobs that the worker has claimed.
        """
        return self._config.slots - held + len(self._waits)

    def check_at(self) -> int:
        """Return when to try again to claim a job that one of this worker's running jobs is waiting for."""
        return self._check_at if self._waits else FAR_FUTURE

    def next(self, session_id: bytes, lendable: int, now: int) -> ClaimAwaited | None:
        """Return a request to claim a job whose result a running job needs.

        Return None if no waiting job can lend its slot, or if the next check is not due yet.
        """
        if lendable <= 0 or now < self.check_at():
            return None
        awaited = sorted({job for jobs in self._waits.values() for job in jobs})
        self._offset = self._offset if self._offset < len(awaited) else 0
        batch = awaited[self._offset : self._offset + MAX_JOBS_PER_QUERY]
        self._offset += MAX_JOBS_PER_QUERY
        self._check_at = now + self._pause_us
        self._pause_us = min(2 * self._pause_us, MAX_DELAY_US)
        return ClaimAwaited(session_id, tuple(batch))

    def claim_request(
        self, positions: Sequence[ReadyPosition], limits: WorkerLimits, tasks: Iterable[str]
    ) -> ClaimRequest | None:
        """Return a request to claim one of the ready jobs in `positions`, whose results running jobs need.

        Return None if this worker can run none of them. The request scans the queue from the chosen job's position, so
        that this job is the first one found.
        """
        config = self._config
        known = set(tasks)
        runnable = [
            position
            for position in positions
            if position.task in known and (not config.queues or position.queue in config.queues or "*" in config.queues)
        ]
        self._failed_attempts = self._failed_attempts + 1 if runnable else 0
        if self._failed_attempts == WARN_AFTER_ATTEMPTS:
            self.blocked_jobs = tuple(runnable)
        if not runnable:
            return None
        chosen = runnable[self._failed_attempts % len(runnable)]
        lane = Lane(chosen.queue, chosen.rank, chosen.seq - 1)
        return ClaimRequest(
            1, (lane,), (chosen.task,), config.offers, config.younger_than_us, limits.limited((chosen.queue,))
        )

    def handle_claims(self, claims: Sequence[Claim], now: int) -> None:
        """Record the result of trying to claim a job that a running job is waiting for.

        On success, try the next at once.
        """
        if claims:
            self._check_at = now
            self._pause_us = FIRST_DELAY_US
            self._failed_attempts = 0
