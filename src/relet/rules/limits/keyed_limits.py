"""Decide which jobs may start under named concurrency and rate limits.

Such a limit is counted separately for each key, for example for each customer id. The store's code calls it a "gate".
The store locks the limits and passes their current usage to this module.

A job may start if all of its limits have room for it. Otherwise it waits for the first limit that is full. Waiting jobs
are let through strictly in the order of their positions: by priority, and then oldest first. So that no priority
starves, a job of a lower priority is regularly moved to the front. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from relet.job.priority import NORMAL
from relet.rules.limits.limits import MAX_LIMIT, LimitTally, QueueRule, Rate, next_at, used
from relet.runtime.clock import DAY, FAR_FUTURE, MS, SECOND

GateKey = tuple[str, str]
"""The name of a limit and the key for which it is counted, such as a customer id."""

LimitRequest = tuple[str, str, int]
"""How much of a concurrency or rate limit a job needs, as (limit name, key such as a customer id, units)."""

PRIORITY_LEVEL_US = 365 * DAY
"""The distance between the positions of two priority levels. It is far longer than any job waits for a limit."""

NORMAL_HEAD_START_US = 600 * SECOND
"""Gives jobs of normal priority the same positions as in older versions, whose jobs may wait for the same limit."""

KEPT_PLACE_HEAD_START_US = PRIORITY_LEVEL_US // 4
"""The head start that puts a job ahead of the other jobs of its priority."""

TURN_HEAD_START_US = 2**61
"""The head start that puts a job ahead of all priorities, when its lower priority gets a turn."""

RESUMING_HEAD_START_US = 2**62
"""The head start that puts a resuming flow ahead of all other jobs that wait for the same rate limit."""

OVERTAKES_PER_TURN = 15
"""How many jobs may start ahead of a lower priority before that gets a turn. A queue has the same ratio."""

MAX_LEVELS_COMPARED = 8

BUSY_US = 50 * MS
"""How long to wait before trying again to make a job ready, if another transaction has locked the job's row.

This applies to jobs that were waiting for a concurrency or rate limit. The other transaction may belong to the user's
application, and can stay open for a long time.
"""

FOREVER = FAR_FUTURE
"""The end time of a pause that lasts until an operator resumes the limit."""


class Candidate(msgspec.Struct, frozen=True):
    """A job that cannot start until all of its concurrency and rate limits have room for it."""

    order: tuple[int, bytes]
    """The job's sort key while it waits for a limit: its `waiting_position`, then its id."""
    queue: str
    asked: tuple[LimitRequest, ...]
    epoch: int
    fair: bool = False
    """True if the job's queue lets tenants (customers) take turns, and the job has no place in that order yet."""
    due: bool = True
    """Whether the job is due. It is False if the job was postponed while it waited for a limit."""
    at: GateKey | None = None
    """The name and key of the limit for which the job is currently waiting, if any."""
    resumes: bool = False
    """Whether the job is a flow (a resumable task) that is continuing after a wait.

    Rate limits do not apply to such a job, but concurrency limits do.
    """
    rank: int = 0
    """The negated priority."""

    @property
    def job_id(self) -> bytes:
        return self.order[1]

    def units_at(self, key: GateKey) -> int:
        """Return how much of a rate limit's allowance this job uses, 1 by default. `key` identifies the rate limit."""
        return next((units for name, limit_key, units in self.asked if (name, limit_key) == key), 1)


def waiting_position(rank: int, since: int) -> int:
    """Return the sort key of a job that waits for a concurrency or rate limit. The lowest key starts first.

    Jobs are sorted by `rank`, the negated priority, and then by the time `since` at which they began to wait.
    """
    return since - NORMAL_HEAD_START_US + (rank + NORMAL) * PRIORITY_LEVEL_US


def level_starts(overtaking_rank: int, last_rank: int, now: int) -> list[int]:
    """Return the positions at which the priority levels begin that compete for a turn.

    These are the levels below `overtaking_rank`, down to `last_rank`. If there are many, only the next level and the
    lowest few compete.
    """
    lowest = range(max(overtaking_rank, last_rank - MAX_LEVELS_COMPARED) + 1, last_rank + 1)
    return [waiting_position(rank, now - PRIORITY_LEVEL_US // 2) for rank in sorted({overtaking_rank + 1, *lowest})]


def in_lock_order(gates: Iterable[LimitRequest]) -> tuple[LimitRequest, ...]:
    """Sort a job's concurrency and rate limits into locking order: by name, then by key (such as a customer id).

    Each entry is (name, key, units of capacity that the job uses). Duplicates are merged, and the larger number of
    units wins.
    """
    weights: dict[GateKey, int] = {}
    for name, key, units in gates:
        weights[name, key] = max(units, weights.get((name, key), 0))
    return tuple((*key, weights[key]) for key in sorted(weights))


class KeyedLimit(msgspec.Struct):
    """The current usage of one concurrency or rate limit for one key, such as one customer."""

    key: GateKey
    rule: QueueRule
    now: int
    paused_until: int | None = None
    slots: int = 0
    """The number of jobs that this limit has let through and that are now ready or running."""
    tallies: list[LimitTally] = msgspec.field(default_factory=list[LimitTally])
    behind: Candidate | None = None
    """The first waiting job that was not loaded, or None if all jobs that wait for this limit were loaded.

    A long waiting list is checked in batches. Jobs must start in order, so no job that comes after this one may start
    in the current batch.
    """
    head: Candidate | None = None
    """The first of the jobs that must keep waiting for this concurrency or rate limit, or None if there is none."""
    more: bool = False
    """True if the concurrency or rate limit may let more jobs start, and must be checked again at once."""
    busy: bool = False
    """Whether another database transaction has locked one of the jobs that wait for this limit."""
    _used: dict[int, int] = msgspec.field(default_factory=dict[int, int])

    def __post_init__(self) -> None:
        self._used = {rate.window_us: used(rate, self.tallies, self.now) for rate in self.rule.rates}

    @property
    def paused(self) -> bool:
        """Whether this concurrency or rate limit is paused, so that no job may start even if there is capacity."""
        return self.paused_until is not None and self.paused_until > self.now

    def fits(self, units: int) -> bool:
        """Return whether the limit has capacity for one more job that consumes `units`."""
        limit = MAX_LIMIT if self.rule.concurrency is None else self.rule.concurrency
        return (
            not self.paused
            and self.slots < limit
            and (
                units == 0
                or all(self._used[rate.window_us] + weight(rate, units) <= rate.units for rate in self.rule.rates)
            )
        )

    def admits(self, candidate: Candidate) -> bool:
        """Return whether this concurrency or rate limit allows the job to run.

        The limit must have room for the job, and no job may be waiting ahead of it. Call this for each waiting job in
        turn, from first to last.
        """
        first = self.head is None and (self.behind is None or candidate.order < self.behind.order)
        return first and self.fits(candidate.units_at(self.key))

    def take(self, units: int) -> None:
        """Count one more job against this limit's concurrency, and `units` against each of its rates."""
        self.slots += 1
        for rate in self.rule.rates:
            self._used[rate.window_us] += weight(rate, units)
            self.tallies.append(LimitTally(rate.window_us, rate.step(self.now), weight(rate, units)))

    def add_waiter(self, candidate: Candidate) -> None:
        """Update `head`, the first job waiting for this concurrency or rate limit, if `candidate` is ahead of it."""
        if self.head is None or candidate.order < self.head.order:
            self.head = candidate

    def finish_round(self) -> None:
        """Decide whether more of the jobs that wait for this limit can start, after a batch of them has been checked.

        This sets `self.head` to the first job that is still waiting. If the limit has room for that job, it also sets
        `self.more`, which tells the caller to check the next batch at once.
        """
        if self.behind is not None and (self.head is None or self.behind.order < self.head.order):
            self.head = self.behind
        if self.head is not None and self.fits(self.head.units_at(self.key)):
            self.more = True

    @property
    def used(self) -> tuple[int, ...]:
        """The current usage of each rate. For the rates 5/s and 100/min, (2, 40) means 2 of 5 and 40 of 100."""
        return tuple(self._used[rate.window_us] for rate in self.rule.rates)

    @property
    def opens_at(self) -> int | None:
        """The time until which this limit blocks jobs, because it is paused or a rate is used up. Otherwise None."""
        if self.paused:
            return self.paused_until
        waits = [next_at(rate, self.tallies, self.now) for rate in self.rule.rates]
        return max((at for at in waits if at is not None), default=None)

    @property
    def next_at(self) -> int | None:
        """The time at which to check again whether this limit can admit its waiting jobs.

        A job that finishes and frees a concurrency slot may trigger the check earlier.
        """
        if self.more:
            return self.now
        if self.busy:
            return min(self.now + BUSY_US, self._next_at or FOREVER)
        return self._next_at

    @property
    def _next_at(self) -> int | None:
        if self.head is None:
            return None
        if self.paused:
            return None if self.paused_until is None or self.paused_until >= FOREVER else self.paused_until
        units = self.head.units_at(self.key)
        waits = [next_at(rate, self.tallies, self.now, weight(rate, units)) for rate in self.rule.rates]
        return max((at for at in waits if at is not None), default=None)


def ahead_if_resuming(candidate: Candidate, gates: Mapping[GateKey, KeyedLimit]) -> Candidate:
    """Let a flow that resumes after a wait go ahead of the jobs that wait for a rate limit.

    Such a flow is exempt from rate limits, so those jobs must not hold it up. Any other job is returned unchanged.
    """
    keys = ((name, key) for name, key, _ in candidate.asked)
    if not (candidate.resumes and any(key in gates and gates[key].rule.rates for key in keys)):
        return candidate
    return replace(candidate, order=(candidate.order[0] - RESUMING_HEAD_START_US, candidate.job_id))


def weight(rate: Rate, units: int) -> int:
    """Return how many units a job uses from a rate limit, which is at most the limit's allowance for one window.

    Without this cap, a job that asks for more than the allowance would wait forever.
    """
    return min(units, rate.units)


class Decision(msgspec.Struct, frozen=True):
    """The result of checking jobs against their concurrency and rate limits.

    Jobs in `passed` may start. Jobs in `requeued` were waiting for one limit and are now blocked by another. Jobs in
    `deferred` are not due yet.
    """

    passed: list[Candidate]
    requeued: list[tuple[Candidate, GateKey]]
    """The jobs that were waiting for one concurrency or rate limit, and must now wait for another.

    Each item holds the job and the new limit's (name, key).
    """
    deferred: list[Candidate]


def decide(candidates: Iterable[Candidate], gates: Mapping[GateKey, KeyedLimit]) -> Decision:
    """Let waiting jobs through their concurrency and rate limits, in order, as long as the limits have room.

    `gates` holds the current usage of each limit, and is updated in place.
    """
    decision = Decision([], [], [])
    for candidate in sorted(candidates, key=lambda candidate: candidate.order):
        requested: Sequence[tuple[KeyedLimit | None, int]] = [
            (gates.get((n, k)), units) for n, k, units in candidate.asked
        ]
        if not candidate.due:
            decision.deferred.append(candidate)
        elif any(gate is None for gate, _ in requested):
            _postpone(candidate, gates)
        else:
            _admit_or_queue(candidate, [(gate, units) for gate, units in requested if gate is not None], decision)
    for gate in gates.values():
        gate.finish_round()
    return decision


def _admit_or_queue(candidate: Candidate, requested: Sequence[tuple[KeyedLimit, int]], decision: Decision) -> None:
    blocking = next((gate for gate, _ in requested if not gate.admits(candidate)), None)
    if blocking is None:
        for gate, units in requested:
            gate.take(units)
        decision.passed.append(candidate)
        return
    blocking.add_waiter(candidate)
    if candidate.at != blocking.key:
        decision.requeued.append((candidate, blocking.key))


def _postpone(candidate: Candidate, gates: Mapping[GateKey, KeyedLimit]) -> None:
    """Leave a job on a limit's waiting list for now, and request that the list be checked again right away.

    A job can have several concurrency and rate limits, and may start only if the current transaction has locked all of
    them. This function handles a job for which one of those locks is missing. That happens, for example, if the job has
    only just reached the front of the list.
    """
    if candidate.at is not None and candidate.at in gates:
        gates[candidate.at].add_waiter(candidate)
        gates[candidate.at].more = True
