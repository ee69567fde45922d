"""Decide when a worker saves the results of finished jobs, so that several can share one transaction.

A result normally waits up to 2 ms for other results. Two further rules save more transactions:

- If a worker with low concurrency has a backlog, it waits for all the jobs that it has just started. One transaction
  then saves all their results and claims the next jobs.
- If jobs arrive in a steady stream, a successful result waits ("lingers") until the next job arrives. One transaction
  then saves the result and claims that job. A result never waits like this if anything depends on it.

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
"""How long a worker may delay saving a successful result, in the hope that another job arrives.

The worker can then save the result and claim the new job in one transaction. The delay is measured from the last poll
that found a job.
"""

MIN_STREAM = 2
MAX_STREAM = 256
"""The upper bound on how many polls in a row must find a job before the worker treats jobs as a steady stream.

During a steady stream, the worker delays saving each successful result until it claims the next job, which saves a
transaction. But that slows down an application that waits for each result before it enqueues the next job.

The threshold therefore adapts, between `MIN_STREAM` and this value. If the stream stops just as the worker begins to
delay results, the delay is the likely cause, so the threshold doubles. If the stream stops at any other time, the
threshold halves.
"""

_FLAGS_WITH_DEPENDANTS = ~int(Flag.FAIR | Flag.REPORTS_END)
_ADAPTED = int(Flag.REPORTS_END)
"""Marks the jobs of an adapter, such as Celery's. Their callers read results from that library's own backend."""


class SettleTimer:
    """Decides when a worker saves the results of finished jobs, so that several can share one transaction."""

    def __init__(self, config: WorkerConfig) -> None:
        self._batch_size = max(1, config.max_claims_per_turn // 4)
        self._has_few_slots = config.has_few_slots
        self._just_started: set[bytes] = set()
        self._claimed_at = FAR_PAST
        self._stream = 0
        self._stream_needed = MIN_STREAM
        self.polls_slowly = False
        """True while the worker spares a busy database. Results then linger too, because each turn also claims."""

    @property
    def expects_job(self) -> bool:
        """True if another job is expected shortly, because new-job notifications are arriving steadily."""
        return self._stream >= self._stream_needed

    def record_claim(self, claims: Sequence[Claim], now: int, *, exhausted: bool, is_notified: bool) -> None:
        """Record new claims, to track how fast jobs arrive. Set `exhausted` if the worker took all ready jobs."""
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
        """Return the time at which the worker should save its unsaved job results.

        - `ended`: the unsaved results.
        - `ended_since`: when they began to wait.
        - `running`: the number of jobs that are still running.
        - `may_linger`: whether successes may be saved later, in the transaction that claims the next job.
        """
        if len(ended) < self._batch_size and running > 0:
            due_at = ended_since + MAX_SETTLE_DELAY_US
        elif self._just_started and running > 0:
            due_at = self._claimed_at + MAX_SETTLE_DELAY_US
        else:
            due_at = FAR_PAST
        if may_linger and (self.expects_job or self.polls_slowly) and all(map(_has_no_dependants, ended)):
            return max(due_at, self._claimed_at + LINGER_US)
        return due_at

    def runs_to_wait_for(self, ended: int) -> int:
        """Return how many more jobs should finish before the worker saves their results in one batch.

        `ended` is the number of finished jobs whose results are already waiting.
        """
        return max(1, self._batch_size - ended, len(self._just_started)) if ended else 1


def _has_no_dependants(settle: Settle) -> bool:
    """Return whether this job's result can be saved a little later without making anything else wait.

    The job must have succeeded without a result for its caller, and no other job may depend on it. It also must not
    hold anything that other jobs wait for: a unique key, its place in an ordered sequence of jobs, or capacity under a
    limit.
    """
    is_unread = settle.result in (None, "null") or bool(settle.flags & _ADAPTED)
    return settle.to is State.SUCCEEDED and is_unread and not settle.flags & _FLAGS_WITH_DEPENDANTS
