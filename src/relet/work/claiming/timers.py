"""Decide when a worker next claims jobs, and when it settles the runs that have ended.

A settle saves a run's outcome. A turn is the transaction that settles and claims. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from relet.job.job import Claim, Flag
from relet.job.settlement import Settle
from relet.job.state import State
from relet.runtime.clock import FAR_FUTURE, FAR_PAST, MS, Rng
from relet.work.claiming.config import WorkerConfig

# ── When to claim ─────────────────────────────────────────────────────────────────────────────────────────────────────
FIRST_POLL_US = 5 * MS
SLOW_POLL_US = 40 * MS
"""The polling interval while all workers poll, so that the application's commits need not notify them."""
FIRST_POLL_WITH_NOTIFIER_US = 500 * MS
"""The initial polling interval if the store notifies workers of new jobs.

The interval can be long. After a poll that finds nothing, the store knows that this worker is idle and notifies it of
the next job.
"""
MAX_NOTIFY_DELAY_US = 20 * MS
"""The longest wait between a notification and its poll. The wait grows while such polls keep finding no job."""
BACKUP_DELAY_US = 50 * MS
"""How long a worker that was notified as a backup leaves the job to the worker that was woken for it."""
HAND_OVER_US = 50 * MS
"""How long a worker may be unable to claim before it has the store wake other workers instead."""
NOTIFIED_HAND_OVER_US = 5 * MS
"""The same time if a notification is waiting for it. Most short jobs end sooner, and the worker then claims the job."""


class PollTimer:
    """Decides when a worker next polls for jobs. `exhausted` is True if the last poll found fewer than requested.

    The worker claims immediately while there is work. Otherwise it polls at growing intervals, or claims when the
    store's notifier wakes it.
    """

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


# ── When to settle ────────────────────────────────────────────────────────────────────────────────────────────────────
MAX_SETTLE_DELAY_US = 2 * MS
"""The longest time that a settle waits to share a turn with other settles."""

LINGER_US = 20 * MS
"""How long a settle may linger (see `SettleTimer`), measured from the last poll that found a job."""

MIN_STREAM = 2
MAX_STREAM = 256
"""The upper bound on how many polls in a row must find a job before the worker treats jobs as a steady stream.

During a steady stream, the worker settles each success only when it claims the next job, which saves a turn. But that
slows down an application that waits for each result before it enqueues the next job.

The threshold therefore adapts, between `MIN_STREAM` and this value. If the stream stops just as the worker begins to
delay settles, the delay is the likely cause, so the threshold doubles. If the stream stops at any other time, the
threshold halves.
"""

_FLAGS_WITH_DEPENDANTS = ~int(Flag.FAIR | Flag.REPORTS_END)
_ADAPTED = int(Flag.REPORTS_END)
"""Marks the jobs of an adapter, such as Celery's. Their callers read results from that library's own backend.

A job with a handler has the same flag, so its result may linger too.
"""


class SettleTimer:
    """Decides when a worker settles, so that several settles can share one turn.

    A settle normally waits up to 2 ms for others. Two further rules save more turns:

    - If a worker with low concurrency has a backlog, it waits for all the jobs that it has just started. One
      turn then settles them all and claims the next jobs.
    - If jobs arrive in a steady stream, the settle of a success waits ("lingers") until the next job arrives. One
      turn then sends the settle and claims that job. A settle never lingers if anything depends on it.
    """

    def __init__(self, config: WorkerConfig) -> None:
        self._batch_size = max(1, config.max_claims_per_turn // 4)
        self._has_few_slots = config.has_few_slots
        self._just_started: set[bytes] = set()
        self._claimed_at = FAR_PAST
        self._stream = 0
        self._stream_needed = MIN_STREAM
        self.polls_slowly = False
        """True while the worker spares a busy database. Settles then linger too, because each turn also claims."""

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
        """Return when to send the waiting settles.

        - `ended`: the waiting settles.
        - `ended_since`: when they began to wait.
        - `running`: the number of jobs that are still running.
        - `may_linger`: whether successes may be settled later, in the turn that claims the next job.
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
        """Return how many more runs should end before the next turn, if `ended` settles are already waiting."""
        return max(1, self._batch_size - ended, len(self._just_started)) if ended else 1


def _has_no_dependants(settle: Settle) -> bool:
    """Return whether this settle can be delayed without making anything else wait.

    The job must have succeeded without a result for its caller, and no other job may depend on it. It also must not
    hold anything that other jobs wait for: a unique key, its place in an ordered sequence of jobs, or capacity under a
    limit.
    """
    is_unread = settle.result in (None, "null") or bool(settle.flags & _ADAPTED)
    return settle.to is State.SUCCEEDED and is_unread and not settle.flags & _FLAGS_WITH_DEPENDANTS
