"""Decide when a worker saves the results of finished jobs, so that several can share one transaction.

A result normally waits up to 2 ms for other results. The worker saves more transactions in two cases:

- There is a backlog, and the worker runs only a few jobs at once. It waits for the jobs that it has just started, and
  then replaces them all in one transaction.
- Jobs arrive in a steady stream. A success that nothing depends on then waits ("lingers") for the transaction that
  claims the next job.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from relet.job.job import Claim, Flag
from relet.job.settlement import Settle
from relet.job.state import State
from relet.runtime.clock import FAR_PAST, MS
from relet.work.claiming.config import WorkerConfig

MAX_SETTLE_DELAY_US = 2 * MS
"""The longest time that a finished run's outcome waits to be written in one transaction with other outcomes."""

LINGER_US = 20 * MS
"""How long saving a job's success may be delayed, so that it shares a transaction with claiming the next job.

The time counts from the last poll that found a job.
"""

MIN_STREAM = 2
MAX_STREAM = 256
"""The bounds of an adaptive threshold for detecting a steady stream of jobs.

The worker counts the polls that find a job in quick succession. Once the count reaches the threshold, the worker
expects another job soon, and delays saving each success until the next poll.

The threshold doubles if no job arrives during the first such delay. The producer may then be waiting for each job to
end before it enqueues the next, so the delay would slow every job. The threshold halves if the stream ends at any other
point.
"""

_FLAGS_WITH_DEPENDANTS = ~int(Flag.FAIR)


class SettleTimer:
    """Decides when a worker saves the results of finished jobs, so that several can share one transaction."""

    def __init__(self, config: WorkerConfig) -> None:
        self._batch_size = max(1, config.max_claims_per_turn // 4)
        self._has_few_slots = config.has_few_slots
        self._just_started: set[bytes] = set()
        self._claimed_at = FAR_PAST
        self._stream = 0
        self._stream_needed = MIN_STREAM

    @property
    def expects_job(self) -> bool:
        """True if another job is expected shortly, because new-job notifications are arriving steadily."""
        return self._stream >= self._stream_needed

    def record_claim(self, claims: Sequence[Claim], now: int, *, exhausted: bool, is_notified: bool) -> None:
        """Record newly claimed jobs, to track how fast jobs arrive. `exhausted` means that no ready job is left."""
        self._just_started = {claim.job_id for claim in claims} if self._has_few_slots and not exhausted else set()
        if self._stream and (not is_notified or now - self._claimed_at >= LINGER_US):
            self._end_stream()
        if claims:
            self._stream += exhausted and is_notified
            self._claimed_at = now

    def _end_stream(self) -> None:
        if self._stream == self._stream_needed:
            self._stream_needed = min(2 * self._stream_needed, MAX_STREAM)
        else:
            self._stream_needed = max(self._stream_needed // 2, MIN_STREAM)
        self._stream = 0

    def record_ends(self, settles: Collection[Settle]) -> None:
        """Record that these runs have finished."""
        if self._just_started:
            self._just_started.difference_update([settle.job_id for settle in settles])

    def due_at(self, ended: Collection[Settle], ended_since: int, running: int, *, may_linger: bool) -> int:
        """Return when to save the results of the finished jobs in `ended`, which have been waiting since `ended_since`.

        `running` is the number of jobs that are still running. With `may_linger`, successes may wait for the
        transaction that claims the next job.
        """
        if len(ended) < self._batch_size and running > 0:
            due_at = ended_since + MAX_SETTLE_DELAY_US
        elif self._just_started and running > 0:
            due_at = self._claimed_at + MAX_SETTLE_DELAY_US
        else:
            due_at = FAR_PAST
        if may_linger and self.expects_job and all(map(_has_no_dependants, ended)):
            return max(due_at, self._claimed_at + LINGER_US)
        return due_at

    def runs_to_wait_for(self, ended: int) -> int:
        """Return how many more jobs should finish before the worker saves their results in one batch.

        `ended` is the number of finished jobs whose results are already waiting.
        """
        return max(1, self._batch_size - ended, len(self._just_started)) if ended else 1


def _has_no_dependants(settle: Settle) -> bool:
    """Return whether this job's result can be saved a little later without making anything else wait.

    That is true if the job succeeded and returned None. In addition, no other job may depend on it, and it must not
    occupy a unique key, an order key or capacity under a limit.
    """
    return (
        settle.to is State.SUCCEEDED and settle.result in (None, "null") and not settle.flags & _FLAGS_WITH_DEPENDANTS
    )
