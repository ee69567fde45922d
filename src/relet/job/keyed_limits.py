"""Decide which jobs may start under named concurrency and rate limits.

Such a limit is counted separately for each key, for example for each customer id. The store's code calls it a "gate".
The store locks the limits and passes their current usage to this module.

A job may start if all of its limits have room for it. Otherwise it waits for the first limit that is full. Waiting jobs
are let through strictly oldest first, and a job with a higher priority is treated as older. This module does no I/O.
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
"""Jobs that wait for a concurrency or rate limit start oldest first. Each priority level adds this much age."""

RESUMING_HEAD_START_US = 3_650 * DAY
"""The age added to a flow (a resumable task) that continues after a wait.

It is large enough to put the flow ahead of all other jobs that wait for the same rate limit.
"""

BUSY_US = 50 * MS
"""How long to wait before checking a limit again, if another transaction has locked a job that waits for it.

That transaction may belong to the user's application, and can stay open for a long time.
"""

FOREVER = FAR_FUTURE
"""The end time of a pause that lasts until an operator resumes the limit."""


class Candidate(msgspec.Struct, frozen=True):
    """A job that cannot start until all of its concurrency and rate limits have room for it."""

    order: tuple[int, bytes]
    """The job's sort key while it waits for a limit: when it began waiting (adjusted for priority), then its id."""
    queue: str
    asked: tuple[LimitRequest, ...]
    epoch: int
    fair: bool = False
    """Whether the job's queue is one where tenants take turns, and the job has not been given its place there yet."""
    due: bool = True
    """Whether the job is due. It is False if the job was postponed while it waited for a limit."""
    at: GateKey | None = None
    """The name and key of the limit for which the job is currently waiting, if any."""
    resumes: bool = False
    """Whether the job is a flow (a resumable task) that is continuing after a wait.

    Rate limits do not apply to such a job, but concurrency limits do.
    """

    @property
    def job_id(self) -> bytes:
        return self.order[1]

    def units_at(self, key: GateKey) -> int:
        """Return the number of units that the job consumes from the rate limit identified by `key`."""
        return next((units for name, limit_key, units in self.asked if (name, limit_key) == key), 1)


def waiting_position(rank: int, since: int) -> int:
    """Return the sort key that orders a job among the jobs that wait for a limit. The lowest goes first.

    `since` is when the job began to wait, and `rank` is its priority, negated. A higher priority gives only a fixed
    head start, so low-priority jobs do not starve.
    """
    return since + rank * PRIORITY_HEAD_START_US


def in_lock_order(gates: Iterable[LimitRequest]) -> tuple[LimitRequest, ...]:
    """Sort a job's concurrency and rate limits by name and key, which is the order in which they are locked.

    If the same limit and key occur twice, keep the entry that uses the most units.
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
    """The first waiting job that was left out of the current check, which loads only some of the waiting jobs.

    To keep the waiting order, jobs that come after this job must not be let through yet.
    """
    head: Candidate | None = None
    """The first job that is still waiting for this limit after the current check has let through all that fit."""
    more: bool = False
    """Whether this limit must be checked again at once, because it may have room for more of its waiting jobs."""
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
        """Return whether this limit lets the job through, which needs free capacity and no earlier job still waiting.

        Call this for the jobs in the order in which they are waiting.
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
        """Finish a check of this limit by recording the first job that is still waiting (`head`).

        If the limit has room for that job, set `more`, so that the limit is checked again.
        """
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
    """Put a flow (a resumable task) that continues after a wait ahead of the other jobs that wait for a rate limit.

    A rate limit does not apply to such a flow, so the flow must not get stuck behind jobs that the rate blocks. Any
    other job is returned unchanged.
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

    It has three lists: the jobs that may now start, the jobs that must wait for a different limit than before, and the
    jobs that are not due yet.
    """

    passed: list[Candidate]
    requeued: list[tuple[Candidate, GateKey]]
    """The jobs that are now blocked by a different limit than before, each with the name and key of that limit."""
    deferred: list[Candidate]


def decide(candidates: Iterable[Candidate], gates: Mapping[GateKey, KeyedLimit]) -> Decision:
    """Let waiting jobs through their concurrency and rate limits, oldest first, as long as the limits have room.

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
    """Leave a job waiting until the next check of its limits.

    A job can start only if the current transaction has locked all of its limits. Some of these locks are missing when
    the job has only just reached the front of the waiting jobs.
    """
    if candidate.at is not None and candidate.at in gates:
        gates[candidate.at].add_waiter(candidate)
        gates[candidate.at].more = True
