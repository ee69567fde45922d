"""Choose the lanes that a worker claims from, their order, and where each scan starts.

One priority of one queue is called a "lane". A queue with a higher weight gets more of the worker's claims. Within a
queue, the highest priority goes first. Every sixteenth claim takes the lowest priority first, so that no priority
starves. This module does no I/O.

If there are at most 64 lanes, every claim query scans all of them. If there are more, a query scans only the lanes that
have jobs. The worker fetches the list of those lanes ten times a second, or at once if it knows of none. It skips lanes
that it has emptied since. If each queue has only a few jobs, one query covers more lanes. Claiming a job therefore
costs the same with 10,000 queues as with 100. On PostgreSQL, the notifications to an idle worker announce the lane of
each new job, and the worker then needs the list only once a second.

A scan can be slow if a lane is full of jobs that this worker cannot run, because their task is unknown or their
requirements are not met. Only after a slow scan does the worker remember how far it got, and start the next scan there.

A scan that starts in the middle can miss a job, because a transaction that commits late can insert one into the part
that was already scanned. So the worker regularly scans from the start again. It does so after one second, or after
twenty times the duration of the last full scan if that is longer. The one-second minimum does not apply if tenants take
turns in a queue, because new jobs are then constantly inserted ahead of older ones.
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

A worker always looks for jobs with these priorities. It looks for others only after the store has reported jobs that
have them.
"""

MAX_LANES = 64
"""The most lanes that one claim normally scans. With more, it scans only the lanes that are known to have jobs."""
MAX_SPARSE_LANES = 512
"""The most lanes that one claim scans when many queues have only a few jobs each."""

LOWEST_FIRST_EVERY = 16
EXPENSIVE_US = 2 * MS
TIME_BUDGET_RATIO = 20
"""Before a worker repeats a slow query, it waits this many times as long as the query took.

For example, it waits at least 200 ms after a 10 ms query, so the query uses at most 5% of its time. Full scans and
fetches of the lanes are throttled separately.
"""
MAX_QUERY_PAUSE_US = 20 * SECOND
"""The limit of that wait. A query can seem to take minutes, if a job held the GIL or SQLite's write lock meanwhile."""

FORGET_US = 300 * SECOND
"""How long a queue may stay without ready jobs before the worker stops polling it.

This applies only to queues that the worker discovered in the store. Polling resumes when the store lists the queue as
having jobs again.
"""

REFRESH_INTERVAL_US = 100 * MS
"""How often a worker with more than `MAX_LANES` lanes fetches the lanes that have ready jobs.

It may take this long to notice a job in a lane that was empty, unless a notification announces the job.
"""

_FAIR = int(Flag.FAIR)
_STANDARD_RANKS = frozenset(RANKS)

Pair = tuple[str, int]
"""A lane without a position, as (queue, rank). The rank is the negated priority."""


class LanePlan(NamedTuple):
    """The lanes that one claim scans, in order, each with its starting position."""

    lanes: tuple[Lane, ...]
    full: bool
    """True if the claim scans every lane from its start, and False if it continues where the last one stopped."""
    to_measure: tuple[Lane, ...]
    """The lanes whose last ready job the worker must look up before it claims, each with its current position.

    If a lane is full of jobs that this worker cannot run, later scans can start after that last job. The tuple is empty
    unless recent scans were slow and the last one found too few jobs.
    """


def query_pause_us(took_us: int) -> int:
    """Return how long to wait before repeating a query that took this long."""
    return min(TIME_BUDGET_RATIO * took_us, MAX_QUERY_PAUSE_US)


class Lanes:
    """Tracks which lanes a worker should scan, and how far it has scanned each."""

    def __init__(self, queues: Mapping[str, int], known: Iterable[str] = ()) -> None:
        self._named = {name: weight for name, weight in queues.items() if name != "*"}
        self._default_weight = queues.get("*", 0 if queues else 1)
        self._always = frozenset([*self._named, *(known if self._default_weight else ())])
        self._any_queue = min(self._always, default=None)
        self.is_announced = False
        """True while the store's notifications name the lanes of new jobs."""
        self._seen: dict[str, int] = {}
        """The time at which the store last listed each queue as having ready jobs."""
        self._ranks: dict[str, list[int]] = {}
        """The ranks to poll in each queue that has jobs with a custom priority. Other queues are polled at `RANKS`."""
        self._found: Collection[str] = ()
        """The queues that had ready jobs at the last fetch."""
        self._round_robin = WeightedRoundRobin()
        self._recently_emptied: dict[str, None] = {}
        """The queues that this worker has recently emptied, the most recent one last."""
        self._all_fit = True
        """True if one claim can scan all the worker's lanes."""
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
        """The queues whose lanes the worker fetches. Empty means all queues."""
        return () if self._default_weight else tuple(self._named)

    def fetch_at(self) -> int:
        """Return when to fetch the lanes again.

        A new worker fetches them before its first claim, and a busy one between claims. An idle worker claims first, so
        that the fetch does not delay a new job.
        """
        usual_us = SECOND if self._all_fit or self.is_announced else REFRESH_INTERVAL_US
        min_interval_us = 0 if self._needs_fetch else usual_us
        return self._fetched_at + max(min_interval_us, query_pause_us(self._fetch_took_us))

    @property
    def never_fetched(self) -> bool:
        """True until the lanes are first fetched. Until then, a claim may overlook jobs with a high priority."""
        return self._fetched_at < 0

    @property
    def is_up_to_date(self) -> bool:
        """True if the worker has no reason to think that it is overlooking ready jobs.

        It is False while a fetch of the lanes or a full scan is pending.
        """
        return not (self.never_fetched or self._needs_fetch or self._needs_full_scan)

    def start_over(self) -> None:
        """Fetch the lanes again before the next claim, and scan each from its start."""
        self._fetched_at = FAR_PAST
        self.reset_positions()

    def idle_fetch_at(self) -> int:
        """Return when an idle worker should fetch the lanes: `FAR_FUTURE`, unless it may have missed a lane."""
        return self.fetch_at() if self._needs_fetch else FAR_FUTURE

    def update(self, pairs: Iterable[Pair], now: int, took_us: int) -> bool:
        """Record the fetched lanes that have ready jobs. Return True if any of them is new to the worker."""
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

    def announce(self, pair: Pair | None, now: int) -> None:
        """Record that this lane has a new job. With None, the lane is unknown."""
        if pair is None:
            self._needs_fetch = not self._all_fit
            self._just_found_lanes = False
            return
        queue, rank = pair
        ranks = self._ranks.get(queue, RANKS)
        if not self._weight(queue) or (queue in self._round_robin and rank in ranks):
            return
        self._seen[queue] = now
        if rank not in ranks:
            self._ranks[queue] = sorted([*ranks, rank])
        if self._all_fit:
            self._update_round_robin()
        self._round_robin.join(queue, self._weight(queue))

    def fetch_failed(self, now: int) -> None:
        """Record a failed fetch, so that it is not repeated at once. Claims go on with the known lanes."""
        self._fetched_at = now

    def _update_round_robin(self, found: Collection[str] | None = None) -> None:
        """Put all known queues into the round robin, or only the `found` ones if they are too many for one query.

        `found` is None at startup, before the store has listed the queues that have ready jobs.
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
        """Return the lanes for the next claim, in order of preference, without the queues in `blocked`."""
        self._count += 1
        pairs = self._pairs(blocked, lowest_first=self._count % LOWEST_FIRST_EVERY == 0)
        full = not self._expensive or now >= self.full_scan_at()
        start = -(2**63)
        resumed = tuple([Lane(*pair, self._after.get(pair, start)) for pair in pairs])
        lanes = tuple([Lane(*pair, start) for pair in pairs]) if full and self._after else resumed
        return LanePlan(lanes, full, resumed if self._expensive and self._short else ())

    def _pairs(self, blocked: Container[str], *, lowest_first: bool) -> list[Pair]:
        """Choose the lanes for the next claim.

        One claim scans a limited number of lanes, so the queues alternate. Any spare room goes to queues that recently
        became empty, so that the worker notices their new jobs sooner.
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
            first_queue, _ = pairs[0]
            self._round_robin.serve(first_queue, self._weight(first_queue))
        for queue in () if self.is_announced else reversed(self._recently_emptied):
            if len(pairs) + len(RANKS) > MAX_LANES:
                break
            if queue not in self._round_robin and queue not in blocked:
                pairs += [(queue, rank) for rank in RANKS]
        # The store learns from an empty claim that the worker is idle, and notifies it only from then on.
        if not (pairs or self._any_queue is None or self._any_queue in blocked):
            return [(self._any_queue, rank) for rank in RANKS]
        return pairs

    def from_start(self, queue: str | None, blocked: Container[str]) -> tuple[Lane, ...]:
        """Return the lanes of `queue`, each positioned at its start, without the queues in `blocked`.

        This is for claims outside regular polling, such as finding a circuit breaker's trial job. If `queue` is None,
        the result covers every queue that may have jobs.
        """
        queues = [queue] if queue is not None else {**dict.fromkeys(self._round_robin), **dict.fromkeys(self._found)}
        return tuple(
            [Lane(name, rank) for name in queues if name not in blocked for rank in self._ranks.get(name, RANKS)]
        )

    def full_scan_at(self) -> int:
        """Return when the lanes may next be scanned from their start.

        While such full scans are slow, the worker normally does at most one a second. In between, each poll continues
        where the previous one stopped. The next full scan may come sooner if such a poll has found too few jobs, or if
        tenants take turns in a queue.
        """
        wait = query_pause_us(self._full_scan_took_us)
        return self._last_full_scan_at + (wait if self._needs_full_scan or self._has_tenants else max(SECOND, wait))

    @property
    def needs_full_scan(self) -> bool:
        """True if the last claim started in the middle of its lanes, and found fewer jobs than it asked for.

        New jobs may have been inserted into the part that it skipped.
        """
        return self._needs_full_scan

    @property
    def covered_all(self) -> bool:
        """True if the recent claims have scanned every lane that may have ready jobs.

        If so, getting fewer jobs than requested means that no ready jobs are left.
        """
        return self._covered_all

    def claim_skipped(self) -> None:
        """Record that the worker skipped claiming jobs, because every queue is blocked or believed to be empty."""
        self._needs_full_scan = False
        self._request_fetch()

    def _request_fetch(self) -> None:
        """Plan to fetch the lanes again, because the known ones are now empty.

        There is no need for that in three cases:

        - The worker has so few lanes that it scans all of them anyway.
        - The worker has only just fetched them, and found new lanes.
        - The store announces the lanes of new jobs.
        """
        self._needs_fetch |= not (self._all_fit or self._just_found_lanes or self.is_announced)
        self._just_found_lanes = False

    def reset_positions(self) -> None:
        """Make the next claim scan each lane from its start, so that it also finds requeued jobs."""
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
        """Remember how far a claim has scanned each lane, and which lanes were empty.

        A queue in `limited_queues` has reached a concurrency or rate limit. It may have more jobs, so it does not count
        as empty.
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
            if plan.full and reached is not None and not self._has_tenants:
                # More jobs may follow in the part that was skipped, for example if the queue was paused then.
                self._after.pop(reached, None)
            self._advance_positions(plan.lanes, claims, reached, ends, limited_queues)
        else:
            self._after.clear()

    def _drop_empty_lanes(
        self, lanes: Sequence[Lane], reached: Pair | None, served: Collection[str], limited_queues: Collection[str]
    ) -> None:
        """Stop polling the lanes that the last claim left empty, until the store reports jobs in them again."""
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
        """Remember where the last claim stopped in each lane, so that the next one can continue from there.

        A claim scans `lanes` in order until it has enough jobs. `reached` is the lane in which it stopped. The lanes
        before that one were scanned completely.
        """
        # The next scan of each lane starts after the last job claimed from it (`claims` is sorted).
        # In a queue where tenants take turns, two jobs can share a position, so the scan starts one position earlier.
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
"""The scale of the positions in `WeightedRoundRobin`."""

Position = tuple[int, int, str]


class WeightedRoundRobin:
    """A weighted round robin that decides from which queue a worker claims jobs next.

    Each queue has a number, its position, and the queue with the lowest position is served first. Serving a queue adds
    `ROUND / weight` to its position. A new queue enters as if it had just been served, so no queue starves however many
    are added.

    Choosing the next queue costs about the same with ten thousand queues as with ten.
    """

    def __init__(self) -> None:
        self._positions: dict[str, Position] = {}
        self._heap: list[Position] = []
        """The queues by position. Outdated entries are discarded when they are popped."""
        self._now = 0
        """The highest position served so far. A new queue starts here, because from 0 it would starve the others."""
        self._numbers = count()

    def __contains__(self, queue: str) -> bool:
        return queue in self._positions

    def __iter__(self) -> Iterator[str]:
        return iter(self._positions)

    def __len__(self) -> int:
        return len(self._positions)

    @property
    def queues(self) -> KeysView[str]:
        return self._positions.keys()

    def join(self, queue: str, weight: int) -> None:
        """Add a queue to the round robin, unless it is already there."""
        if queue not in self._positions:
            self._put(queue, self._now + ROUND // weight)

    def leave(self, queue: str) -> None:
        """Remove a queue from the round robin, if it is there."""
        self._positions.pop(queue, None)

    def keep(self, queues: Collection[str]) -> None:
        """Remove all queues except `queues` from the round robin."""
        self._positions = {queue: position for queue, position in self._positions.items() if queue in queues}
        self._heap = list(self._positions.values())
        heapify(self._heap)

    def serve(self, queue: str, weight: int) -> None:
        """Move a queue back in the order, because it was just served. A higher weight moves it less far."""
        if (position := self._positions.get(queue)) is not None:
            self._now = max(self._now, position[0])
            self._put(queue, position[0] + ROUND // weight)

    def _put(self, queue: str, at: int) -> None:
        position = self._positions[queue] = (at, next(self._numbers), queue)
        heappush(self._heap, position)

    def in_order(self, blocked: Container[str]) -> Generator[str]:
        """Yield the queues in the order in which the worker should take jobs from them, skipping those in `blocked`.

        Close the generator when done, and do not modify this object until then.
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
