"""Save the child jobs of an async flow's concurrent branches in shared transactions."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import msgspec

from relet.errors import ReletError
from relet.job.job import NewJob
from relet.store.port.flows import StepRecord

MAX_CHILDREN_PER_WRITE = 100
SaveSteps = Callable[[list[StepRecord], list[NewJob]], Awaitable[object]]


class _Child(msgspec.Struct, eq=False):
    record: StepRecord
    job: NewJob
    is_saved: bool = False


class ChildWriter:
    """Writes one group of child jobs at a time. The children that arrive meanwhile form the next group.

    Separate writes could not overlap either, because each locks the flow's claim.
    """

    def __init__(self, save_steps: SaveSteps) -> None:
        self._save_steps = save_steps
        self._lock = asyncio.Lock()
        self._waiting: list[_Child] = []

    async def save(self, record: StepRecord, job: NewJob) -> None:
        """Enqueue a child job together with its step. Raises the same errors as `Recorder.save_separately`."""
        child = _Child(record, job)
        if job.options.unique is None:  # The lock of a unique key could hold up the whole group.
            self._waiting.append(child)
            async with self._lock:
                if child in self._waiting:
                    await self._write_next_group()
        if not child.is_saved:
            await self._write([child])

    async def _write_next_group(self) -> None:
        group = self._waiting[:MAX_CHILDREN_PER_WRITE]
        del self._waiting[:MAX_CHILDREN_PER_WRITE]
        # After a refusal, each branch repeats its own write, so that only the right one gets the error.
        with suppress(ReletError):
            await self._write(group)

    async def _write(self, group: list[_Child]) -> None:
        await self._save_steps([child.record for child in group], [child.job for child in group])
        for child in group:
            child.is_saved = True
