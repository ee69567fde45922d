"""Choose which queues and priorities a worker claims jobs from, in which order, and where each scan starts.

One priority of one queue is called a "lane". Queues share the worker by weight. Within a queue, the highest priority
goes first. Every sixteenth claim takes the lowest priority first, so that no priority starves. This module does no I/O.

With at most 64 lanes, every claim query scans all of them. With more, it scans only the lanes that have jobs. The
worker fetches the list of those lanes ten times a second, and at once when it knows of none. It skips lanes that it has
emptied. If each queue has only a few jobs, one query covers more lanes. A job therefore costs the same with 10,000
queues as with 100.

A query may have to skip many jobs that this worker cannot run, because of an unknown task or an unmet requirement. If
that makes the query slow, the worker remembers how far it got and continues from there next time. While scans are fast,
it remembers nothing.

Continuing like that can miss jobs, because a transaction that commits late can insert a job into the part already
scanned. So the worker scans from the start again after one second, or after twenty times the duration of the last full
scan. It does not wait the full second if tenants share a queue fairly, because there new jobs are constantly inserted
ahead of older ones.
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
"""The number of (queue, priority) pairs that one query for jobs normally scans at most.

If the worker serves more pairs than this, the query scans only the ones that are known to have jobs.
"""
MAX_SPARSE_LANES = 512
"""The most (queue, priority) pairs that one query for jobs may scan. It applies when each queue has few jobs."""

LOWEST_FIRST_EVERY = 16
EXPENSIVE_US = 2 * MS
TIME_BUDGET_RATIO = 20
"""Limits the time that a worker spends on slow queries to one part in this many, so 20 means 5%.

Two kinds of query each get this much: scanning queues from their start, and listing the queues that have ready jobs.
"""

FORGET_US = 300 * SECOND
"""How long a queue may stay without ready jobs before the worker stops polling it.

This applies only to queues that the worker discovered in the store. Polling resumes when the store lists the queue as
having jobs again.
"""

REFRESH_INTERVAL_US = 100 * MS
"""How often the worker asks the store which queues and priorities have ready jobs.

This applies only if there are too many to scan in one query. A new job in a previously empty queue or priority can then
wait this long to be noticed.
"""

_FAIR = int(Flag.FAIR)
_STANDARD_RANKS = frozenset(RANKS)

Pair = tuple[str, int]


class LanePlan(NamedTuple):
    """The plan for one query for jobs: which queues and priorities it scans, in which order, and from where."""

    lanes: tuple[Lane, ...]
    full: bool
    """True if the query scans every queue from its start. False if it continues where the last scan stopped."""
    to_measure: tuple[Lane, ...]
    """The queues and priorities whose current end should be looked up before jobs are claimed from them.

    The next scan can then start at that end, and skip the jobs that this scan has covered. This is done only when the
    scan will probably be slow and find few jobs. Each entry also records where its previous scan stopped.
    """


class Lanes:
    """Tracks which queues and priorities a worker should scan for jobs, and how far it has scanned each."""

    def __init__(self, queues: Mapping[str, int], known: Iterable[str] = ()) -> None:
        self._named = {name: weight for name, weight in queues.items() if name != "*"}
        self._default_weight = queues.get("*", 0 if queues else 1)
        self._always = frozenset([*self._named, *(known if self._default_weight else ())])
        self._seen: dict[str, int] = {}
        """The time at which the store last listed each queue as having ready jobs."""
        self._ranks: dict[str, list[int]] = {}
        """For each queue that has jobs with a non-standard priority, all the priorities to scan. They are negated."""
        self._found: Collection[str] = ()
        """The queues that had ready jobs in the store's latest list."""
        self._round_robin = WeightedRoundRobin()
        self._recently_emptied: dict[str, None] = {}
        """The queues that this worker has recently emptied, the most recent one last."""
        self._all_fit = True
        """True if the worker serves so few queues and priorities that one query for jobs can scan them all."""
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
        """Return when to ask the store again which queues and priorities have ready jobs.

        A busy worker asks between two claims. An idle worker tries to claim first, so that a new job starts without
        delay. A worker that has just started always asks before its first claim.
        """
        min_interval_us = 0 if self._needs_fetch else SECOND if self._all_fit else REFRESH_INTERVAL_US
        return self._fetched_at + max(min_interval_us, TIME_BUDGET_RATIO * self._fetch_took_us)

    @property
    def never_fetched(self) -> bool:
        """True until the worker has first asked the store which queues and priorities have ready jobs.

        Before that, it could overlook high-priority jobs in a queue or priority that it does not know.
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
        """Return when an idle worker should ask the store which queues and priorities have ready jobs.

        That is soon if the queues that it scans are all empty, but other queues may have jobs. Otherwise it is never
        (`FAR_FUTURE`).
        """
        return self.fetch_at() if self._needs_fetch else FAR_FUTURE

    def update(self, pairs: Iterable[Pair], now: int, took_us: int) -> bool:
        """Record which queues and priorities have ready jobs, given as (queue, negated priority) pairs.

        Return True if the list contains a pair that the worker was not yet scanning.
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
        """Choose the queues that take part in the round robin from which the worker claims jobs.

        Normally all known queues do. If they are too many to scan in one query, only the queues in `found` do, which
        are the ones with ready jobs. If `found` is None, all known queues are used regardless.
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
        """Return the queues and priorities that the next query for jobs should scan, in order of preference.

        The queues in `blocked` are left out.
        """
        self._count += 1
        pairs = self._pairs(blocked, lowest_first=self._count % LOWEST_FIRST_EVERY == 0)
        full = not self._expensive or now >= self.full_scan_at()
        start = -(2**63)
        resumed = tuple([Lane(*pair, self._after.get(pair, start)) for pair in pairs])
        lanes = tuple([Lane(*pair, start) for pair in pairs]) if full and self._after else resumed
        return LanePlan(lanes, full, resumed if self._expensive and self._short else ())

    def _pairs(self, blocked: Container[str], *, lowest_first: bool) -> list[Pair]:
        """Return the (queue, negated priority) pairs for the next query for jobs, as many as one query can scan.

        The queues come in round-robin order. If there is room left, queues that this worker recently emptied are added
        at the end. New jobs in those queues are then found without waiting for the next list of non-empty queues.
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
        """Return the queues and priorities to scan for one special job, such as a circuit breaker's trial job.

        The result covers all priorities of `queue`. If `queue` is None, it covers every queue that may have jobs.
        Queues in `blocked` are left out. Each scan begins at the start of its queue.
        """
        queues = [queue] if queue is not None else {**dict.fromkeys(self._round_robin), **dict.fromkeys(self._found)}
        return tuple(
            [Lane(name, rank) for name in queues if name not in blocked for rank in self._ranks.get(name, RANKS)]
        )

    def full_scan_at(self) -> int:
        """Return when the worker may next scan its queues from their start.

        Until then, each scan continues where the previous one stopped. The full scan comes sooner if the last claim
        found fewer jobs than it asked for.
        """
        wait = TIME_BUDGET_RATIO * self._full_scan_took_us
        return self._last_full_scan_at + (wait if self._needs_full_scan or self._has_tenants else max(SECOND, wait))

    @property
    def needs_full_scan(self) -> bool:
        """True if the queues should be scanned from their start, because the last scan may have missed jobs.

        That scan continued from where an earlier one had stopped, and found fewer jobs than requested. New jobs may
        have been inserted into the part that it skipped.
        """
        return self._needs_full_scan

    @property
    def covered_all(self) -> bool:
        """True if the recent queries for jobs have scanned every queue and priority that may have any.

        In that case, a query that returns fewer jobs than requested shows that none are left.
        """
        return self._covered_all

    def claim_skipped(self) -> None:
        """Record that the worker skipped claiming jobs, because every queue is blocked or believed to be empty."""
        self._needs_full_scan = False
        self._request_fetch()

    def _request_fetch(self) -> None:
        """Ask the store soon which queues and priorities have ready jobs, because the ones being scanned are all empty.

        There is no need to ask if every query already scans all queues. The worker also does not ask again if the
        previous answer has only just added new queues or priorities.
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
        """After claiming jobs, record how far each queue was scanned and which queues are now empty.

        `limited_queues` are the queues in which a concurrency or rate limit ended the scan early. They do not count as
        empty.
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
        """Stop scanning the queues and priorities that the last query for jobs has emptied.

        They are scanned again once the store lists them as having jobs.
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
        """Remember how far each queue and priority was scanned, so that the next query for jobs can continue there.

        `reached` is the (queue, negated priority) pair in which the query got the last job that it needed. The pairs
        before that one were scanned to their end.
        """
        # `claims` is sorted by queue and priority, so the last job of each shows how far the scan got. Jobs of
        # different tenants can share a sequence number. For such a job, step back by one so that none is skipped.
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
"""How far a queue of weight 1 moves toward the back of the round robin after jobs were claimed from it.

A queue with a higher weight moves only `ROUND / weight`, and so is served again sooner.
"""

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
        """A heap of the queues' round-robin positions.

        It also holds outdated entries, which are discarded when popped.
        """
        self._now = 0
        """How far the round robin has advanced: the highest position of any queue at the time it was served.

        A newly added queue is placed behind this position.
        """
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
