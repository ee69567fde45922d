"""Choose the lanes that a worker claims from, their order, and the position at which each scan starts.

A lane is one priority of one queue. Queues share the worker by weight. Within a queue the highest priority goes first,
except that every sixteenth claim takes the lowest first, so that no priority starves. This module does no I/O.

If there are at most 64 lanes, every claim scans all of them. Otherwise a claim scans only the lanes that have jobs. The
worker fetches the list of those lanes ten times a second, and immediately when it knows of none. It skips lanes that it
has emptied. A claim covers more lanes while each queue has too few jobs to fill it. A job therefore costs the same with
10,000 queues as with 100.

A claim may have to skip many jobs that the worker cannot run, because of an unknown task or an unmet requirement. If
such a scan was expensive, the worker remembers the position that it reached and continues from there next time. That
position is only a hint, because transactions that commit late can insert jobs before it. The worker therefore scans
from the start again after one second, or after twenty times the duration of the last full scan. No position is
remembered while full scans are cheap. In a queue that tenants share, new jobs are constantly inserted before older
ones, so a worker that has found such jobs does not wait for the full second.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Generator, Iterable, Iterator, KeysView, Mapping, Sequence
from heapq import heapify, heappop, heappush
from itertools import count
from typing import NamedTuple

from relet.job.job import Claim, Flag
from relet.runtime.clock import FAR_FUTURE, FAR_PAST, MS, SECOND
from relet.store.port.values import Lane

RANKS = (-3, -2, -1, 0)
"""The four standard priorities, CRITICAL to LOW, negated so that the highest sorts first.

Claims always scan these. Other priorities are discovered from the store.
"""

MAX_LANES = 64
"""The usual maximum of lanes (queue and priority) that one claim query scans.

If there are more, the query scans only lanes that are known to have jobs.
"""
MAX_SPARSE_LANES = 512
"""The maximum number of lanes (queue and priority) that one claim query scans when each queue has only a few jobs."""

LOWEST_FIRST_EVERY = 16
EXPENSIVE_US = 2 * MS
TIME_BUDGET_RATIO = 20
"""Limits the share of a worker's time that slow queries may take. A value of 20 means 5%.

The limit applies separately to scanning queues from their start, and to listing the queues that have ready jobs.
"""

FORGET_US = 300 * SECOND
"""The worker stops polling a queue that it discovered in the store once the queue has had no ready jobs for this long.

It polls the queue again when the store lists it as having jobs.
"""

REFRESH_INTERVAL_US = 100 * MS
"""How often to list the lanes (queue and priority) with ready jobs, if there are too many to scan them all in one
claim.

A job in a lane that was empty can wait this long to be noticed.
"""

_FAIR = int(Flag.FAIR)
_STANDARD_RANKS = frozenset(RANKS)

Pair = tuple[str, int]


class LanePlan(NamedTuple):
    """The lanes (queue and priority) that one claim query scans, in order, and how it scans them."""

    lanes: tuple[Lane, ...]
    full: bool
    """True if every lane (queue and priority) is scanned from its start, instead of from a remembered position."""
    to_measure: tuple[Lane, ...]
    """The lanes (queue and priority) whose last job position should be read before claiming jobs.

    Each carries its remembered scan position. The read is done when the scan will probably be slow and find few jobs,
    so that the next scan can skip what this one covered.
    """


class Lanes:
    """The lanes (queue and priority) that one worker claims from, and its scan position in each."""

    def __init__(self, queues: Mapping[str, int], known: Iterable[str] = ()) -> None:
        self._named = {name: weight for name, weight in queues.items() if name != "*"}
        self._default_weight = queues.get("*", 0 if queues else 1)
        self._always = frozenset([*self._named, *(known if self._default_weight else ())])
        self._seen: dict[str, int] = {}
        """The time at which the store last listed each queue as having ready jobs."""
        self._ranks: dict[str, list[int]] = {}
        """The ranks (negated priorities) to scan, for each queue that had jobs with a non-standard priority."""
        self._found: Collection[str] = ()
        """The queues that had ready jobs in the store's latest list."""
        self._round_robin = WeightedRoundRobin()
        self._recently_emptied: dict[str, None] = {}
        """The queues that this worker has recently emptied, the most recent one last."""
        self._all_fit = True
        """True if there are so few lanes (queue and priority) that one claim query can scan them all."""
        self._width = MAX_LANES
        self._count = 0
        self._fetched_at = FAR_PAST
        self._fetch_took_us = 0
        self._needs_fetch = False
        self._just_found_lanes = False
        self._covered_all = True
        self._after: dict[Pair, int] = {}
        self._last_full_scan_at = FAR_PAST
        self._full_scan_took_us = 0
        self._expensive = False
        self._short = False
        self._needs_full_scan = False
        self._has_tenants = False
        self._update_round_robin()

    # ── Discovering the lanes that have jobs ──
    @property
    def wanted_queues(self) -> tuple[str, ...]:
        """The queues to include when listing the priorities that have ready jobs. An empty tuple means all queues."""
        return () if self._default_weight else tuple(self._named)

    def fetch_at(self) -> int:
        """Return when to query again which queues and priorities have ready jobs.

        A busy worker does so between two requests for jobs. An idle worker requests jobs first, so that a new job
        starts without delay. No worker requests jobs before it has run this query once.
        """
        min_interval_us = 0 if self._needs_fetch else SECOND if self._all_fit else REFRESH_INTERVAL_US
        return self._fetched_at + max(min_interval_us, TIME_BUDGET_RATIO * self._fetch_took_us)

    @property
    def never_fetched(self) -> bool:
        """True until the list of lanes (queue and priority) with ready jobs has been fetched for the first time.

        Until then, the worker could overlook high-priority jobs in lanes that it does not know.
        """
        return self._fetched_at < 0

    @property
    def is_up_to_date(self) -> bool:
        """True if the list of non-empty queues is current, and no queue needs to be rescanned from its front."""
        return not (self.never_fetched or self._needs_fetch or self._needs_full_scan)

    def start_over(self) -> None:
        """Make the next search for jobs start afresh: list the non-empty queues again, and scan each from its front."""
        self._fetched_at = FAR_PAST
        self.reset_positions()

    def idle_fetch_at(self) -> int:
        """Return the time at which an idle worker should query which queues and priorities have ready jobs.

        The query is due soon if the known ones are all empty and others may have jobs. Otherwise it is never due.
        """
        return self.fetch_at() if self._needs_fetch else FAR_FUTURE

    def update(self, pairs: Iterable[Pair], now: int, took_us: int) -> bool:
        """Record the (queue, negated priority) pairs that have ready jobs.

        Return True if one of them was not being scanned before.
        """
        self._fetched_at = now
        self._fetch_took_us = took_us
        self._needs_fetch = False
        served_pairs = [pair for pair in pairs if self._default_weight or pair[0] in self._named]
        found = dict.fromkeys([queue for queue, _ in served_pairs], now)
        unusual: dict[str, set[int]] = {}
        for queue, rank in served_pairs:
            if rank not in _STANDARD_RANKS:
                unusual.setdefault(queue, set()).add(rank)
        new = not found.keys() <= self._round_robin.queues or any(
            not ranks.issubset(self._ranks.get(queue, RANKS)) for queue, ranks in unusual.items()
        )
        forget_at = now - FORGET_US
        self._seen = {queue: at for queue, at in self._seen.items() if at > forget_at} | found
        self._ranks = {queue: sorted(ranks | _STANDARD_RANKS) for queue, ranks in unusual.items()}
        self._found = found.keys()
        self._update_round_robin(found)
        self._just_found_lanes = new
        return new

    def fetch_failed(self, now: int) -> None:
        """Postpone listing the queues with ready jobs after a failed attempt.

        Claims continue with the queues already known.
        """
        self._fetched_at = now

    def _update_round_robin(self, found: Collection[str] | None = None) -> None:
        """Put all known queues into the round robin.

        If there are too many for one claim query and `found` (the queues with ready jobs) is given, use only those.
        """
        known = self._always | self._seen.keys()
        self._all_fit = len(known) * len(RANKS) + sum(map(len, self._ranks.values())) <= MAX_LANES
        queues = known if self._all_fit or found is None else found
        self._round_robin.keep(queues)
        present = self._round_robin.queues
        for queue in [queue for queue in queues if queue not in present]:
            self._round_robin.join(queue, self._weight(queue))

    def _weight(self, queue: str) -> int:
        return self._named.get(queue, self._default_weight)

    # ── Planning the next claim ──
    def next(self, now: int, blocked: Container[str] = ()) -> LanePlan:
        """Return the lanes (queue and priority) for the next claim in order of preference, without the `blocked`
        queues.
        """
        self._count += 1
        pairs = self._pairs(blocked, lowest_first=self._count % LOWEST_FIRST_EVERY == 0)
        full = not self._expensive or now >= self.full_scan_at()
        start = -(2**63)
        resumed = tuple([Lane(*pair, self._after.get(pair, start)) for pair in pairs])
        lanes = tuple([Lane(*pair, start) for pair in pairs]) if full and self._after else resumed
        return LanePlan(lanes, full, resumed if self._expensive and self._short else ())

    def _pairs(self, blocked: Container[str], *, lowest_first: bool) -> list[Pair]:
        """Return as many (queue, negated priority) pairs as one claim query can scan, with the queues in round-robin
        order.

        If space remains, recently emptied queues are appended, so that new jobs in them are found before the store
        lists those queues again.
        """
        pairs: list[Pair] = []
        self._covered_all = True
        ordered_queues = self._round_robin.in_order(blocked)
        for queue in ordered_queues:
            ranks = self._ranks.get(queue, RANKS)
            space = self._width - len(pairs)
            pairs += [(queue, rank) for rank in (ranks[: -space - 1 : -1] if lowest_first else ranks[:space])]
            if len(ranks) > space:
                self._covered_all = False
                break
        ordered_queues.close()
        if pairs:
            self._round_robin.serve(pairs[0][0], self._weight(pairs[0][0]))
        for queue in reversed(self._recently_emptied):
            if len(pairs) + len(RANKS) > MAX_LANES:
                break
            if queue not in self._round_robin and queue not in blocked:
                pairs += [(queue, rank) for rank in RANKS]
        return pairs

    def from_start(self, queue: str | None, blocked: Container[str]) -> tuple[Lane, ...]:
        """Return the lanes (queue and priority) for a one-off claim, such as a circuit breaker's trial job.

        They cover `queue`, or all queues that may have jobs if it is None, except the `blocked` ones. Each lane is
        scanned from its start.
        """
        queues = [queue] if queue is not None else {**dict.fromkeys(self._round_robin), **dict.fromkeys(self._found)}
        return tuple(
            [Lane(name, rank) for name in queues if name not in blocked for rank in self._ranks.get(name, RANKS)]
        )

    def full_scan_at(self) -> int:
        """Return the earliest time at which to scan the queues from their start again, instead of from remembered
        positions.

        That time is sooner if the last claim found too few jobs.
        """
        wait = TIME_BUDGET_RATIO * self._full_scan_took_us
        return self._last_full_scan_at + (wait if self._needs_full_scan or self._has_tenants else max(SECOND, wait))

    @property
    def needs_full_scan(self) -> bool:
        """True if the last search for jobs skipped the front of the queues, and found too few jobs.

        The queues must then be scanned from their start, because jobs may have been inserted before those positions.
        """
        return self._needs_full_scan

    @property
    def covered_all(self) -> bool:
        """True if recent claims scanned every lane (queue and priority) that may have jobs.

        If a claim then returns fewer jobs than requested, no ready job is known to be left.
        """
        return self._covered_all

    def claim_skipped(self) -> None:
        """Record that the worker skipped claiming jobs, because every queue is blocked or believed to be empty."""
        self._needs_full_scan = False
        self._request_fetch()

    def _request_fetch(self) -> None:
        """Schedule an early query for the queues and priorities that have ready jobs, because the known ones are all
        empty.

        This is skipped if every claim scans them all anyway, or if the query just before this claim found new ones.
        """
        self._needs_fetch = not (self._all_fit or self._just_found_lanes)
        self._just_found_lanes = False

    def reset_positions(self) -> None:
        """Forget how far each queue was scanned, because jobs may have returned to the front of their queues."""
        self._after.clear()
        self._expensive = False

    def record_claim(
        self,
        plan: LanePlan,
        claims: Sequence[Claim],
        limit: int,
        ends: Sequence[int] | None,
        now: int,
        took_us: int,
        limited_queues: Collection[str] = (),
    ) -> None:
        """After claiming jobs, update how far each queue was scanned and which queues are now empty.

        `limited_queues` may still have jobs, because a concurrency or rate limit ended their scan early.
        """
        self._short = len(claims) < limit
        self._needs_full_scan = self._short and not plan.full
        reached = None if self._short else (claims[-1].queue, claims[-1].rank)
        if not self._all_fit:
            served = {claim.queue for claim in claims}
            self._drop_empty_lanes(plan.lanes, reached, served, limited_queues)
            self._width = max(MAX_LANES, min(len(RANKS) * min(2 * len(served), limit + 1), MAX_SPARSE_LANES))
            if self._short and self._covered_all:
                self._request_fetch()
        if plan.full:
            self._last_full_scan_at = now
            self._full_scan_took_us = took_us
            self._expensive = took_us > EXPENSIVE_US
        if self._expensive:
            if claims:
                self._has_tenants = bool([claim for claim in claims if claim.flags & _FAIR])
            self._advance_positions(plan.lanes, claims, reached, ends, limited_queues)
        else:
            self._after.clear()

    def _drop_empty_lanes(
        self, lanes: Sequence[Lane], reached: Pair | None, served: Collection[str], limited_queues: Collection[str]
    ) -> None:
        """Stop scanning the lanes (queue and priority) that a claim emptied, until the store lists them as having jobs
        again.
        """
        scanned: dict[str, list[int]] = {}
        for queue, rank, _ in lanes:
            if (queue, rank) == reached:
                self._round_robin.join(queue, self._weight(queue))
                break
            if queue not in limited_queues:
                scanned.setdefault(queue, []).append(rank)
        for queue, ranks in scanned.items():
            if len(ranks) == len(self._ranks.get(queue, RANKS)):
                self._drop_queue(queue, served=queue in served)
            elif queue in self._ranks:
                self._ranks[queue] = [
                    rank for rank in self._ranks[queue] if rank in _STANDARD_RANKS or rank not in ranks
                ]

    def _drop_queue(self, queue: str, *, served: bool) -> None:
        self._round_robin.leave(queue)
        self._ranks.pop(queue, None)
        if served:
            self._recently_emptied.pop(queue, None)
            self._recently_emptied[queue] = None
            if len(self._recently_emptied) > MAX_LANES // len(RANKS):
                del self._recently_emptied[next(iter(self._recently_emptied))]

    def _advance_positions(
        self,
        lanes: Sequence[Lane],
        claims: Sequence[Claim],
        reached: Pair | None,
        ends: Sequence[int] | None,
        limited_queues: Collection[str],
    ) -> None:
        """Remember how far each queue and priority was scanned, so that the next claim can resume there.

        Each was scanned to its end, except the one in which the claim reached the requested number of jobs.
        """
        # The claimed jobs are sorted by queue and priority.
        # Jobs of different tenants may have the same queue position, so such a position is scanned again.
        one_lane = claims and (claims[0].queue, claims[0].rank) == (claims[-1].queue, claims[-1].rank)
        last = {
            (claim.queue, claim.rank): claim.seq - bool(claim.flags & _FAIR)
            for claim in claims[-1 if one_lane else 0 :]
        }
        for index, lane in enumerate(lanes):
            pair = (lane.queue, lane.rank)
            scanned = [last[pair]] if pair in last else []
            if ends is not None and pair != reached and lane.queue not in limited_queues:
                scanned.append(ends[index])
            if scanned:
                self._after[pair] = max(*scanned, self._after.get(pair, scanned[0]))
            if pair == reached:
                break


ROUND = 2**40
"""The distance that a queue of weight 1 moves back in the weighted round robin each time it is served."""

Position = tuple[int, int, str]


class WeightedRoundRobin:
    """A weighted round robin over the queues that may have jobs.

    Each queue has a position, and the lowest position is served first. A served queue moves back by `ROUND / weight`. A
    new queue enters as if it had just been served. No queue starves, however many join, and choosing the next queue
    costs about the same with ten thousand queues as with ten.
    """

    def __init__(self) -> None:
        self._positions: dict[str, Position] = {}
        self._heap: list[Position] = []
        """A heap of the queues' round-robin positions.

        It also holds outdated entries, which are discarded when popped.
        """
        self._now = 0
        """The highest round-robin position at which a queue has been served. New queues enter behind it."""
        self._numbers = count()

    def __contains__(self, queue: str) -> bool:
        return queue in self._positions

    def __iter__(self) -> Iterator[str]:
        return iter(self._positions)

    def __len__(self) -> int:
        return len(self._positions)

    @property
    def queues(self) -> KeysView[str]:
        """The queues in the round robin."""
        return self._positions.keys()

    def join(self, queue: str, weight: int) -> None:
        """Add a queue to the round robin, unless it is already there."""
        if queue not in self._positions:
            self._put(queue, self._now + ROUND // weight)

    def leave(self, queue: str) -> None:
        """Remove a queue from the round robin."""
        self._positions.pop(queue, None)

    def keep(self, queues: Collection[str]) -> None:
        """Remove every queue that is not in `queues`."""
        self._positions = {queue: position for queue, position in self._positions.items() if queue in queues}
        self._heap = list(self._positions.values())
        heapify(self._heap)

    def serve(self, queue: str, weight: int) -> None:
        """Move a queue back in the round robin after it has been served. A higher weight moves it less far."""
        if (position := self._positions.get(queue)) is not None:
            self._now = max(self._now, position[0])
            self._put(queue, position[0] + ROUND // weight)

    def _put(self, queue: str, at: int) -> None:
        position = self._positions[queue] = (at, next(self._numbers), queue)
        heappush(self._heap, position)

    def in_order(self, blocked: Container[str]) -> Generator[str]:
        """Yield the queues in serving order, without the `blocked` ones.

        Close the generator when done, and do not modify the round robin while it is open.
        """
        seen: list[Position] = []
        try:
            while self._heap:
                position = heappop(self._heap)
                if self._positions.get(position[2]) is position:
                    seen.append(position)
                    if position[2] not in blocked:
                        yield position[2]
        finally:
            for position in seen:
                heappush(self._heap, position)
