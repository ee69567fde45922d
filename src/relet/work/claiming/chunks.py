"""Gather a worker's claimed jobs into chunks, and decide when each chunk starts. This module does no I/O.

A chunk is open until it is full or its wait is over, then due until a slot is free, and then started. An open chunk
takes no slot, so that its wait delays no other job.

A regular claim asks only for as many jobs as there are free slots. If it brings items, it is followed by claims for
that task alone, which fill the open chunks once. Priorities and queue weights thus still decide whose turn it is.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import islice

from relet.job.chunk import chunk_key
from relet.job.job import Claim, ClaimKey
from relet.job.settlement import Settle
from relet.runtime.clock import FAR_FUTURE, FAR_PAST
from relet.store.port.values import ClaimRequest
from relet.work.claiming.actions import FillChunks, StartChunks
from relet.work.claiming.breakers import WorkerBreakers
from relet.work.claiming.config import WorkerConfig
from relet.work.claiming.lanes import TIME_BUDGET_RATIO, Lanes
from relet.work.claiming.queue_limits import WorkerLimits

MAX_WAITING_CHUNKS_PER_SLOT = 30
"""Limits the calls that a worker lines up when items cannot share chunks, for example because each has its own tenant."""

Source = tuple[str, str]
"""The task and the queue of an item."""


@dataclass(eq=False, slots=True)
class _Chunk:
    source: Source
    key: Hashable
    size: int
    due_at: int
    items: dict[ClaimKey, None] = field(default_factory=dict[ClaimKey, None])


class Chunks:
    """Tracks the jobs of chunk tasks from their claim until the store has acknowledged their outcome."""

    def __init__(self, config: WorkerConfig, lanes: Lanes, limits: WorkerLimits, breakers: WorkerBreakers) -> None:
        self._config = config
        self._lanes = lanes
        self._limits = limits
        self._breakers = breakers
        self.by_item: dict[ClaimKey, _Chunk] = {}
        self._open: dict[Hashable, _Chunk] = {}
        self._due: dict[_Chunk, None] = {}
        self._started: set[_Chunk] = set()
        self._wanted: dict[Source, int] = {}
        """How many more items to claim before the next regular claim."""
        self._no_fill_until: dict[Source, int] = {}

    def saved_slots(self) -> int:
        """Return by how much the number of items exceeds the slots that their chunks take or are waiting for."""
        return len(self.by_item) - len(self._started) - len(self._due)

    def count_items(self, settles: Iterable[Settle]) -> int:
        """Return how many of these outcomes belong to items."""
        return sum((one.job_id, one.epoch) in self.by_item for one in settles) if self.by_item else 0

    def add(self, claims: Sequence[Claim], now: int, *, may_fill: bool) -> None:
        """Put the items among these newly claimed jobs into chunks. Pass `may_fill` if more jobs may be ready."""
        items = [claim for claim in claims if claim.task in self._config.chunks]
        for claim in items:
            self._add_item(claim, now)
        for source in dict.fromkeys((claim.task, claim.queue) for claim in items):
            chunks = [chunk for chunk in self._open.values() if chunk.source == source]
            if self._holds_too_much(chunks):
                self._wanted.pop(source, None)
                self._close(chunks)
            elif chunks and may_fill and now >= self._no_fill_until.get(source, FAR_PAST):
                room = sum(chunk.size - len(chunk.items) for chunk in chunks)
                self._wanted[source] = min(room, self._config.slots * chunks[0].size)

    def _add_item(self, claim: Claim, now: int) -> None:
        key = chunk_key(claim)
        if (chunk := self._open.get(key)) is None:
            spec = self._config.chunks[claim.task]
            size = 1 if key is None else spec.size
            chunk = self._open[key] = _Chunk((claim.task, claim.queue), key, size, now + spec.wait_us)
        chunk.items[claim.job_id, claim.epoch] = None
        self.by_item[claim.job_id, claim.epoch] = chunk
        if len(chunk.items) == chunk.size:
            self._close([chunk])

    def _holds_too_much(self, chunks: Collection[_Chunk]) -> bool:
        """Return whether these open chunks should start as they are, and leave further items to other workers."""
        slots = self._config.slots
        has_many_calls = len(chunks) + len(self._due) >= slots * MAX_WAITING_CHUNKS_PER_SLOT
        return has_many_calls or sum(len(chunk.items) / chunk.size for chunk in chunks) >= slots

    def _close(self, chunks: Iterable[_Chunk]) -> None:
        for chunk in chunks:
            del self._open[chunk.key]
            self._due[chunk] = None

    def ended(self, keys: Iterable[ClaimKey]) -> None:
        """Forget these jobs, whose outcomes have been written. The last item of a chunk frees its slot."""
        for key in keys if self.by_item else ():
            if (chunk := self.by_item.pop(key, None)) is None:
                continue
            del chunk.items[key]
            if not chunk.items:
                self._started.discard(chunk)
                self._due.pop(chunk, None)
                if self._open.get(chunk.key) is chunk:
                    del self._open[chunk.key]

    def due_times(self) -> list[int]:
        """Return when the wait of each open chunk is over."""
        return [chunk.due_at for chunk in self._open.values()]

    def next_start(self, spare_slots: int, now: int, *, exhausted: bool) -> StartChunks | None:
        """Return the chunks to start now, if any.

        `spare_slots` is what remains after each due chunk has got a slot, and may be negative. `exhausted` means that
        the last regular claim took all ready jobs.
        """
        free_slots = spare_slots + len(self._due)
        until = FAR_FUTURE if exhausted and self._config.is_burst else now
        self._close([one for one in self._open.values() if one.due_at <= until and one.source not in self._wanted])
        chunks = list(islice(self._due, max(0, free_slots)))
        for chunk in chunks:
            del self._due[chunk]
            self._started.add(chunk)
        return StartChunks([tuple(chunk.items) for chunk in chunks]) if chunks else None

    def next_fill(self, session_id: bytes, *, may_claim: bool) -> FillChunks | None:
        """Return a request for more items for the open chunks, if one is due. A failed request is not repeated."""
        config = self._config
        while self._wanted:
            (task, queue), wanted = self._wanted.popitem()
            blocked, tasks = self._breakers.exclude_blocked((), (task,))
            if may_claim and tasks and (lanes := self._lanes.from_start(queue, blocked)):
                limit = min(wanted, config.chunks[task].size, config.turn_size)
                limited = self._limits.limited((queue,))
                request = ClaimRequest(
                    limit, lanes, tasks, config.offers, config.younger_than_us, limited, config.durable_claims
                )
                return FillChunks(session_id, request, wanted)
        return None

    def record_fill(self, fill: FillChunks, found: int, now: int, took_us: int) -> None:
        """Record how many items a request has found. Call this before adding them."""
        request = fill.request
        source = (request.tasks[0], request.lanes[0].queue)
        if found < request.limit:
            # The request has read the whole queue, which is slow if other tasks have a large backlog in it.
            self._no_fill_until = {other: at for other, at in self._no_fill_until.items() if at > now}
            self._no_fill_until[source] = now + TIME_BUDGET_RATIO * took_us
        elif found < fill.wanted:
            self._wanted[source] = fill.wanted - found
