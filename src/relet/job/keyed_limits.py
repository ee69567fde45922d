"""Decide which jobs may start under keyed limits.

A keyed limit (a "gate" in the store) is a named concurrency or rate limit that is counted separately for each key, for
example per customer. The store locks the limits and passes in their current usage.

A job may start if all of its limits admit it. Otherwise it waits for the first limit that does not. Waiting jobs are
admitted strictly in order of age, and a higher priority counts as extra age. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from relet.job.limits import MAX_LIMIT, LimitTally, QueueRule, Rate, next_at, used
from relet.runtime.clock import DAY, FAR_FUTURE, MS, SECOND

GateKey = tuple[str, str]
"""The name of a limit and the key for which it is counted, such as a customer id."""

LimitRequest = tuple[str, str, int]
"""A job's request to a concurrency or rate limit, as (limit name, key, units consumed)."""

PRIORITY_HEAD_START_US = 600 * SECOND
"""The head start that each priority level gives a job among the jobs that wait for a concurrency or rate limit."""

RESUMING_HEAD_START_US = 3_650 * DAY
"""The head start that puts a resuming flow ahead of all the jobs that wait for a rate limit."""

BUSY_US = 50 * MS
"""The delay before rechecking a limit if another transaction has locked one of its waiting jobs.

That may be an application's transaction, which can stay open for a long time.
"""

FOREVER = FAR_FUTURE
"""The end time of a pause that lasts until an operator resumes the limit."""


class Candidate(msgspec.Struct, frozen=True):
    """A job that needs its concurrency and rate limits to admit it before it can become ready."""

    order: tuple[int, bytes]
    """The job's sort key while it waits for a limit: when it began waiting (adjusted for priority), then its id."""
    queue: str
    asked: tuple[LimitRequest, ...]
    epoch: int
    fair: bool = False
    """Whether the job still needs a position in a queue that is shared fairly among tenants."""
    due: bool = True
    """Whether the job is due. It is False if the job was postponed while it waited for a limit."""
    at: GateKey | None = None
    """The name and key of the limit for which the job is currently waiting, if any."""
    resumes: bool = False
    """Whether the job is a flow resuming after a wait.

    It is then exempt from rate limits, but not concurrency limits.
    """

    @property
    def job_id(self) -> bytes:
        return self.order[1]

    def units_at(self, key: GateKey) -> int:
        """Return the number of units that the job consumes from the rate limit identified by `key`."""
        return next((units for name, limit_key, units in self.asked if (name, limit_key) == key), 1)


def waiting_position(rank: int, since: int) -> int:
    """Return the sort position of a job that has waited for a limit since `since`. `rank` is its negated priority.

    Priority gives only a fixed head start, so low-priority jobs do not starve.
    """
    return since + rank * PRIORITY_HEAD_START_US


def in_lock_order(gates: Iterable[LimitRequest]) -> tuple[LimitRequest, ...]:
    """Sort a job's limits into the order in which they are locked.

    For a duplicate, keep the one with the most units.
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
    """The number of admitted jobs that are ready or running."""
    tallies: list[LimitTally] = msgspec.field(default_factory=list[LimitTally])
    behind: Candidate | None = None
    """The first job that waits for this limit but was not loaded for the current check.

    No job that is queued behind it may be admitted.
    """
    head: Candidate | None = None
    """The first job that still waits for this limit after all jobs that fit have been admitted."""
    more: bool = False
    """Whether the limit has capacity for more waiting jobs than were considered, so that it needs another check."""
    busy: bool = False
    """Whether another database transaction has locked one of the jobs that wait for this limit."""
    _used: dict[int, int] = msgspec.field(default_factory=dict[int, int])

    def __post_init__(self) -> None:
        self._used = {rate.window_us: used(rate, self.tallies, self.now) for rate in self.rule.rates}

    @property
    def paused(self) -> bool:
        """Whether the limit is paused, so that it admits no job regardless of capacity."""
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
        """Return whether the limit admits this job: it has capacity, and no earlier job is waiting.

        Call this for the candidates in waiting order.
        """
        first = self.head is None and (self.behind is None or candidate.order < self.behind.order)
        return first and self.fits(candidate.units_at(self.key))

    def take(self, units: int) -> None:
        """Record that the limit has admitted one job, which takes a concurrency slot and `units` units of each rate
        limit.
        """
        self.slots += 1
        for rate in self.rule.rates:
            self._used[rate.window_us] += weight(rate, units)
            self.tallies.append(LimitTally(rate.window_us, rate.step(self.now), weight(rate, units)))

    def add_waiter(self, candidate: Candidate) -> None:
        """Record that the candidate must wait at this limit."""
        if self.head is None or candidate.order < self.head.order:
            self.head = candidate

    def finish_round(self) -> None:
        """After admitting jobs, record the first job that still waits for this limit, and whether it would fit."""
        if self.behind is not None and (self.head is None or self.behind.order < self.head.order):
            self.head = self.behind
        if self.head is not None and self.fits(self.head.units_at(self.key)):
            self.more = True

    @property
    def used(self) -> tuple[int, ...]:
        """For each rate of this limit, the number of units used in its current window."""
        return tuple(self._used[rate.window_us] for rate in self.rule.rates)

    @property
    def opens_at(self) -> int | None:
        """The time at which this limit's pause ends or its rates allow the next job, or None if neither blocks jobs."""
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
    """Move a resuming flow to the front of the waiting jobs, if it is subject to a rate limit.

    Resuming does not count towards a rate limit, so the flow must not wait behind jobs that the rate blocks.
    """
    keys = ((name, key) for name, key, _ in candidate.asked)
    if not (candidate.resumes and any(key in gates and gates[key].rule.rates for key in keys)):
        return candidate
    return replace(candidate, order=(candidate.order[0] - RESUMING_HEAD_START_US, candidate.job_id))


def weight(rate: Rate, units: int) -> int:
    """Return the units to charge against a rate limit, capped at the number that it allows per window.

    A job that needs more than that then uses a whole window instead of waiting forever.
    """
    return min(units, rate.units)


class Decision(msgspec.Struct, frozen=True):
    """The result of checking jobs against their concurrency and rate limits.

    It lists the jobs that were admitted, that now wait for a different limit, or that are not due yet.
    """

    passed: list[Candidate]
    requeued: list[tuple[Candidate, GateKey]]
    """The jobs that are now blocked by a different limit than before, each with the name and key of that limit."""
    deferred: list[Candidate]


def decide(candidates: Iterable[Candidate], gates: Mapping[GateKey, KeyedLimit]) -> Decision:
    """Admit the candidate jobs in waiting order, as far as their limits allow.

    This updates the limits' usage in `gates`.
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
    """Keep a job waiting until the next check, because the current transaction has not locked all of the job's limits.

    This happens when the job has only just reached the front of the jobs that wait for a limit.
    """
    if candidate.at is not None and candidate.at in gates:
        gates[candidate.at].add_waiter(candidate)
        gates[candidate.at].more = True
