"""Decide how long the outcomes of finished runs wait, so that they can share a transaction. This module does no I/O.

Outcomes normally wait up to 2 ms for each other. Two cases save more transactions:

- In a backlog, a worker with few slots waits for the runs that it has just started, and then refills all their slots.
- While jobs arrive in a steady stream, a success on which nothing depends *lingers* until the next job is claimed.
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
"""The longest time after a claim for which a success waits for the next claim."""

MIN_STREAM = 2
MAX_STREAM = 256
"""The bounds on the number of closely spaced claims that count as a steady stream.

The number doubles whenever the first wait of a stream is in vain. The producer may be waiting for each job to end
before it enqueues the next one, and lingering would then delay every job. Any other end of a stream halves the number.
"""

_FLAGS_WITH_DEPENDANTS = ~int(Flag.FAIR)


class SettleTimer:
    """The timer for writing the outcomes of one worker's finished runs."""

    def __init__(self, config: WorkerConfig) -> None:
        self._batch_size = max(1, config.max_claims_per_turn // 4)
        self._has_few_slots = config.has_few_slots
        self._just_started: set[bytes] = set()
        self._claimed_at = FAR_PAST
        self._stream = 0
        self._stream_needed = MIN_STREAM

    @property
    def expects_job(self) -> bool:
        """True while jobs arrive in a steady stream, and a notification announces each of them."""
        return self._stream >= self._stream_needed

    def record_claim(self, claims: Sequence[Claim], now: int, *, exhausted: bool, is_notified: bool) -> None:
        """Record the result of a claim. `exhausted` means that it has left no ready job behind."""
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
        """Return the time at which to write the `ended` outcomes, while `running` other jobs still run."""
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
        """Return how many more runs must finish to make the outcomes due early, when `ended` runs have finished."""
        return max(1, self._batch_size - ended, len(self._just_started)) if ended else 1


def _has_no_dependants(settle: Settle) -> bool:
    """Return whether this is a success that has no result to read, and that frees no key, limit or other job."""
    return (
        settle.to is State.SUCCEEDED and settle.result in (None, "null") and not settle.flags & _FLAGS_WITH_DEPENDANTS
    )
