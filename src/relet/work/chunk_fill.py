"""Claim the ready jobs that may join a chunk. Real workers and the test harness both use this.

A claim cannot compare tags or headers. So this module first reads the next ready jobs of the task, and then claims
exactly those that fit, by their positions.
"""

from __future__ import annotations

from functools import cache

from msgspec.structs import replace

from relet.job.chunk import chunk_key
from relet.job.job import options_of
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates, Lane, ReadyItem, TurnResult
from relet.work.claiming.actions import FillChunk, FillResult

MAX_ITEMS_SEARCHED = 2_000
"""How many ready jobs of each priority are read in search of a chunk's items, if the first ones do not all fit."""


def fill_chunk(store: Store, fill: FillChunk) -> FillResult:
    """Claim up to the requested number of items for a chunk. Raises StoreError."""
    matches = _find_items(store, fill)
    # Read this first, because an error after the claim would lose the claimed jobs.
    blocked_us = store.blocked_for(fill.gates) if fill.gates and len(matches) < fill.request.limit else 0
    return FillResult(len(matches), _claim_items(store, fill, matches) if matches else None, blocked_us)


def _find_items(store: Store, fill: FillChunk) -> list[ReadyItem]:
    @cache
    def fits(options: str | None, suspicions: int) -> bool:
        return chunk_key(fill.spec, options_of(options), suspicions) == fill.key

    def search(limit: int) -> tuple[int, list[ReadyItem]]:
        items = store.ready_items(fill.request.lanes, fill.request.tasks[0], fill.key.tenant, limit)
        return len(items), [item for item in items if fits(item.options, item.suspicions)]

    wanted = fill.request.limit
    read, matches = search(wanted)
    if len(matches) < wanted <= read and wanted < MAX_ITEMS_SEARCHED:
        _, matches = search(MAX_ITEMS_SEARCHED)
    return matches


def _claim_items(store: Store, fill: FillChunk, items: list[ReadyItem]) -> TurnResult:
    queue = fill.request.lanes[0].queue
    first_positions: dict[int, int] = {}
    for item in items:
        first_positions.setdefault(item.rank, item.seq)
    lanes = tuple(Lane(queue, rank, seq - 1) for rank, seq in first_positions.items())
    request = replace(fill.request, lanes=lanes, positions=tuple(item.seq for item in items))
    return store.turn(fill.session_id, (), JobUpdates(), request)
