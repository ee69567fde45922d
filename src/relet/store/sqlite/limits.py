"""Apply the concurrency and rate limits of queues while claiming jobs on SQLite.

SQLite has only one writer, so the counts of running and started jobs cannot change before the commit.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from relet.job.job import Claim, Flag
from relet.rules.limits.limits import STEPS, LimitCapacity, QueueRule, next_at, remaining_capacity, rule_name
from relet.store.limits.queue_limits import rule_of, tallies_of
from relet.store.port.values import ClaimRequest, LimitedQueue
from relet.store.sqlite.tx import SqliteTx

_COUNTED = int(Flag.COUNTED)
_RESUMES = int(Flag.RESUMES)


class ClaimLimits:
    """The concurrency and rate limits of the queues in one claim request, and the capacity that each queue has left."""

    def __init__(self, tx: SqliteTx, session_id: bytes, request: ClaimRequest, now: int) -> None:
        self._tx = tx
        self._now = now
        self._rules: dict[str, QueueRule] = {}
        for queue in dict.fromkeys(lane.queue for lane in request.lanes):
            rows = tx.all("limit_get", rule=rule_name(queue))
            if rows and rows[0][3]:
                self._rules[queue] = rule_of(rows[0])
        capacities = {queue: self._read_capacity(queue, session_id) for queue in self._rules}
        self._out_of_units = {queue for queue, capacity in capacities.items() if capacity.units <= 0}
        self._capacity = {
            queue: max(0, capacity.slots) if queue in self._out_of_units else capacity.free
            for queue, capacity in capacities.items()
        }

    @property
    def has_limits(self) -> bool:
        """Whether any of the requested queues has a limit."""
        return bool(self._rules)

    def _read_capacity(self, queue: str, session_id: bytes) -> LimitCapacity:
        running = dict(self._tx.all("limit_running", queue=queue))
        rule = self._rules[queue]
        tallies = tallies_of(self._tx, queue) if rule.rates else []
        return remaining_capacity(rule, sum(running.values()), running.get(session_id, 0), tallies, self._now)

    def capacity(self, queue: str, most: int) -> int:
        """Return how many jobs may be claimed from the queue, up to `most`."""
        return min(most, self._capacity.get(queue, most))

    def is_out_of_units(self, queue: str) -> bool:
        """Return whether the queue has used up a rate limit.

        Workers may then take only flows that are resuming after a wait, because rate limits do not apply to those.
        """
        return queue in self._out_of_units

    def counted_marker(self, queue: str) -> int | None:
        """Return 1 if the queue has a concurrency or rate limit, and None otherwise.

        The value is stored with each job that a worker takes (column `charge`), to mark it as counting against the
        limit.
        """
        return 1 if queue in self._rules else None

    def charge(self, claims: Sequence[Claim]) -> list[Claim]:
        """Count jobs that a worker has just taken from one queue against that queue's concurrency and rate limits.

        Returns the jobs marked with `Flag.COUNTED`, or unchanged if the queue has no limit.
        """
        if not claims or claims[0].queue not in self._rules:
            return list(claims)
        queue = claims[0].queue
        self._capacity[queue] -= len(claims)
        if starts := sum(not claim.flags & _RESUMES for claim in claims):
            self._record_starts(queue, starts)
        return [replace(claim, flags=claim.flags | _COUNTED) for claim in claims]

    def remaining(self) -> tuple[LimitedQueue, ...]:
        """Return how many more jobs may start in each queue that has a concurrency or rate limit.

        Also avoid waking idle workers for a queue in which no job may start. To do so, remove the queue from
        `tx.freed`, the set of queues to notify after the commit.
        """
        left = self._capacity | dict.fromkeys(self._out_of_units, 0)
        self._tx.freed.difference_update([queue for queue, capacity in left.items() if capacity <= 0])
        return tuple(
            LimitedQueue(queue, True, capacity, self._next_start_at(queue)) for queue, capacity in left.items()
        )

    def _record_starts(self, queue: str, units: int) -> None:
        name = rule_name(queue)
        driver = self._tx.driver
        for rate in self._rules[queue].rates:
            step = rate.step(self._now)
            driver.execute(self._tx.sql("tally_add"), (name, rate.window_us, step, units))
            driver.execute(self._tx.sql("tally_sweep"), (name, rate.window_us, step - STEPS, step + STEPS))

    def _next_start_at(self, queue: str) -> int | None:
        rates = self._rules[queue].rates
        tallies = tallies_of(self._tx, queue) if rates else []
        return max((at for rate in rates if (at := next_at(rate, tallies, self._now)) is not None), default=None)


def record_freed_slots(tx: SqliteTx, session_id: bytes, job_ids: Sequence[bytes]) -> None:
    """Remember which queues these finishing jobs make room in, so that their workers are woken after the commit.

    This applies only to queues with a concurrency or rate limit.
    """
    for job_id in job_ids:
        tx.freed.update([row[0] for row in tx.driver.execute(tx.sql("counted_queue"), (job_id, session_id))])
