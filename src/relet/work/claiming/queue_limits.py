"""Track which queues are limited, by concurrency or by rate, and when to retry one that is full (at its limit).

The store enforces the limits, and this module only avoids useless claims. A worker learns that a queue is limited from
the reply to a claim. It skips a full queue until one of its own runs from that queue finishes, a notification arrives,
the rate limit allows the next start, or a poll is due. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from relet.job.job import Claim, ClaimKey
from relet.runtime.clock import FAR_FUTURE, FAR_PAST, MS, Rng
from relet.store.port.values import Lane, LimitedQueue

FIRST_RETRY_US = 5 * MS
"""The first delay before claiming again from a full queue. It doubles each time, up to the `poll` setting."""

MAX_NOTIFY_DELAY_US = 64 * MS
"""The longest wait between a notification and a retry of a full queue. The wait grows while the queue stays full."""

CONTENDED_RETRY_US = 4 * MS
"""The longest delay before the worker tries a queue again after losing the race for the lock on its limit."""


class QueueBlock(NamedTuple):
    """The backoff timers with which a worker polls a full queue."""

    since: int
    until: int
    """When to claim from the queue again, unless capacity is freed earlier."""
    poll_us: int
    notify_delay_us: int


class WorkerLimits:
    """One worker's knowledge of the limited queues."""

    def __init__(self, poll_us: int, rng: Rng) -> None:
        self._poll_us = poll_us
        self._rng = rng
        self._known: set[str] = set()
        self._blocked: dict[str, QueueBlock] = {}
        self._last_claim_at = FAR_PAST
        self._queue_by_claim: dict[ClaimKey, str] = {}
        """The queue of each claim that came from a limited queue."""
        self.rate_ends: dict[str, int] = {}
        """When the next job may start (by the store's clock), for each queue that has hit its rate limit."""

    @property
    def has_limited_queues(self) -> bool:
        """Whether any of the worker's queues is known to be limited."""
        return bool(self._known)

    def blocked_queues(self, now: int) -> Collection[str]:
        """Return the limited queues that a claim should skip now."""
        self._last_claim_at = now
        return {queue for queue, block in self._blocked.items() if block.until > now} if self._blocked else ()

    def limited(self, queues: Iterable[str]) -> tuple[str, ...]:
        """Return the subset of `queues` that is known to be limited. The turn has to lock their limits."""
        return tuple(sorted(self._known.intersection(queues))) if self._known else ()

    def next_retry_at(self) -> int:
        """Return the earliest time at which to retry a queue that was skipped because of its limit."""
        waiting = [block.until for block in self._blocked.values() if block.until > self._last_claim_at]
        return min(waiting, default=FAR_FUTURE)

    def notify(self) -> None:
        """Retry the full queues sooner, because a notification may mean that they have room again."""
        for queue, block in self._blocked.items():
            self._blocked[queue] = block._replace(until=min(block.until, block.since + block.notify_delay_us))

    def unblock_all(self) -> None:
        """Forget which queues were full, so that the next claim tries all of them."""
        self._blocked.clear()

    def unblock_for_settles(self, keys: Iterable[ClaimKey]) -> None:
        """Unblock the queues of these claims. A settle makes room, so its turn can also claim a new job."""
        if self._queue_by_claim:
            for key in keys:
                if (queue := self._queue_by_claim.get(key)) is not None:
                    self._blocked.pop(queue, None)

    def ended(self, keys: Iterable[ClaimKey]) -> None:
        """Stop tracking these claims, because they are settled."""
        if self._queue_by_claim:
            for key in keys:
                self._queue_by_claim.pop(key, None)

    def handle_claim_result(
        self, lanes: Sequence[Lane], limited: Sequence[LimitedQueue], claims: Sequence[Claim], now: int, wall_now: int
    ) -> Collection[str]:
        """Update what the worker knows of the limited queues from the reply to a claim.

        Return the queues in which a limit stopped the worker from claiming more. Those queues may still have ready
        jobs.
        """
        if not (limited or self._known):
            return ()
        names = {state.queue for state in limited}
        for queue in self._known.intersection(lane.queue for lane in lanes) - names:
            self._known.discard(queue)
            self._blocked.pop(queue, None)
            self.rate_ends.pop(queue, None)
        self._queue_by_claim |= {(claim.job_id, claim.epoch): claim.queue for claim in claims if claim.queue in names}
        started = {claim.queue for claim in claims}
        return [state.queue for state in limited if self._update_block(state, state.queue in started, now, wall_now)]

    def _update_block(self, limited: LimitedQueue, started: bool, now: int, wall_now: int) -> bool:
        """Block a queue if it is full, or briefly if the turn did not lock its limit. Return whether it is blocked."""
        before = self._blocked.pop(limited.queue, None)
        if limited.next_at is not None:
            self.rate_ends[limited.queue] = limited.next_at
        elif limited.held:
            self.rate_ends.pop(limited.queue, None)
        if limited.held and limited.left > 0:
            self._known.add(limited.queue)
            return False
        previous = None if started else before
        poll_us = FIRST_RETRY_US if previous is None else min(previous.poll_us * 2, self._poll_us)
        gap_us = MS if previous is None else min(previous.notify_delay_us * 2, MAX_NOTIFY_DELAY_US)
        if limited.queue not in self._known and not limited.held:
            until = now + 1
        elif not limited.held:
            until = now + self._rng.randint(MS, CONTENDED_RETRY_US)
        elif limited.next_at is not None:
            until = now + min(max(0, limited.next_at - wall_now), self._poll_us)
        else:
            until = now + self._rng.randint(poll_us // 2, poll_us)
        self._known.add(limited.queue)
        self._blocked[limited.queue] = QueueBlock(now, until, poll_us, gap_us)
        return True
