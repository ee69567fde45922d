"""Warn once for each chunk task if a header or a tag keeps its items from sharing calls."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from relet.job.chunk import ChunkKey, chunk_key
from relet.runtime.clock import SECOND
from relet.runtime.events import Emitter
from relet.work.runs.chunk_call import ChunkItem

SINGLE_CALLS_TO_WARN = 10
"""How many calls in a row must have had one item because of a header or a tag."""


class _Streak(NamedTuple):
    """The latest calls of a task that had one item each, described by the last of them."""

    length: int
    key: ChunkKey
    created_at: int


class SeparationWarning:
    """Watches the chunks that start. Only one thread may use it."""

    def __init__(self, emit: Emitter) -> None:
        self._emit = emit
        self._streaks: dict[str, _Streak] = {}
        self._warned: set[str] = set()

    def record(self, items: Sequence[ChunkItem]) -> None:
        """Record a chunk that starts, and warn if it is one of many that could have shared a call."""
        item = items[0]
        claim = item.claim
        spec = item.registered.spec.chunk
        previous = self._streaks.pop(claim.task, None)
        if spec is None or len(items) > 1 or claim.task in self._warned:
            return
        key = chunk_key(spec, item.options, claim.counters.suspicions)
        if key is None or key.size == 1:
            return
        length = 1
        if previous is not None and abs(claim.created_at - previous.created_at) <= max(spec.wait_us, SECOND):
            names = _separating_names(previous.key, key)
            length += previous.length if names else 0
            if length >= SINGLE_CALLS_TO_WARN:
                self._warned.add(claim.task)
                self._emit("chunk.separated", task=claim.task, names=repr(names))
        self._streaks[claim.task] = _Streak(length, key, claim.created_at)


def _separating_names(first: ChunkKey, second: ChunkKey) -> list[str]:
    """Return the names of the headers and tags in which two keys differ."""
    return sorted({name for name, _ in (first.tags ^ second.tags) | (first.headers ^ second.headers)})
