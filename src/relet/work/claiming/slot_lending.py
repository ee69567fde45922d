"""Let a worker exceed its concurrency to run the jobs that its own running jobs are waiting for.

A worker has one slot for each job that it can run at once. If all its running jobs were waiting for other jobs, it
would never start those. So a waiting job lends its slot to the jobs that it waits for, and to their dependencies.

An unrelated job never gets a lent slot, because it might wait too, and the number of jobs could grow without bound.
Queue limits and named limits still apply to a job in a lent slot. This module does no I/O.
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
"""The most jobs to look up in one query, when checking whether the jobs that running jobs wait for are ready.

If more jobs are awaited, each query checks the next group of them.
"""

WARN_AFTER_ATTEMPTS = 8
"""How many times the worker may fail to claim a job that a running job is waiting for, before it logs a warning.

This many attempts take about two seconds.
"""


class SlotLending:
    """Decides when to claim the jobs that this worker's running jobs are waiting for.

    Such a job may start even if the worker is at its concurrency limit, because the waiting job lends it its place.
    """

    def __init__(self, config: WorkerConfig) -> None:
        self._config = config
        self._waits: Mapping[ClaimKey, Collection[bytes]] = {}
        self._check_at = 0
        self._pause_us = FIRST_DELAY_US
        self._offset = 0
        self._failed_attempts = 0
        self.blocked_jobs: tuple[ReadyPosition, ...] = ()
        """The jobs that running jobs are waiting for, and that the worker keeps failing to claim although they are
        ready.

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
        """Return how many more jobs the worker may start, if each job that is waiting for another job frees its place.

        `held` is the number of jobs that the worker has claimed.
        """
        return self._config.slots - held + len(self._waits)

    def check_at(self) -> int:
        """Return when to try again to claim a job that one of this worker's running jobs is waiting for."""
        return self._check_at if self._waits else FAR_FUTURE

    def next(self, session_id: bytes, lendable: int, now: int) -> ClaimAwaited | None:
        """Return a request to claim a job that one of this worker's running jobs is waiting for.

        `lendable` is the number of extra jobs that the worker may start in place of waiting ones. Return None if that
        number is 0, or if it is too early to try again.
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
        """Return a request to claim one of the jobs that this worker's running jobs are waiting for.

        `positions` lists the awaited jobs that are ready, each with its place in its queue. The request starts scanning
        at the chosen job's place, so that it finds this job first. Return None if this worker can run none of the jobs.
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

        If a job was claimed, the worker looks for the next such job without delay.
        """
        if claims:
            self._check_at = now
            self._pause_us = FIRST_DELAY_US
            self._failed_attempts = 0
