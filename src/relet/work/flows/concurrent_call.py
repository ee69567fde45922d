"""One call of a flow method that an async flow makes while it has several branches (asyncio tasks).

Such a call does its work in an asyncio task of its own, and the branch only awaits the outcome. The flow's code
therefore cannot observe how long a step, a write or a cancellation takes, which would differ in a replay.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextvars import ContextVar
from enum import Enum, auto
from typing import Protocol

from relet.job.steps import StepKey, StepRow


class Phase(Enum):
    """What a concurrent call is doing."""

    STARTING = auto()
    """The call is looking up its records, or completing a wait that has ended since the previous run."""
    QUEUED = auto()
    """The call has new work, and is waiting for permission to begin."""
    RUNNING_STEP = auto()
    WRITING = auto()
    PARKED = auto()
    """The call is waiting for an event, a child job or a due time."""
    FINISHED = auto()
    """The call's result is stored, and is waiting to be delivered."""


_UNINTERRUPTIBLE = (Phase.STARTING, Phase.WRITING)


class Scheduler(Protocol):
    """Decides when concurrent calls may begin their work and return their results."""

    def phase_changed(self, call: ConcurrentCall) -> None: ...

    def take_number(self, call: ConcurrentCall) -> int: ...


class ConcurrentCall:
    """The state of one concurrent call of a flow method, and the points at which that call waits."""

    task: asyncio.Task[None]
    """The asyncio task that does the call's work."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.phase = Phase.STARTING
        self.keys: list[StepKey] = []
        """The keys of the waits, sleeps and child jobs that the call has asked for."""
        self.result: Sequence[StepKey] = ()
        """The keys of the finished records that make up the call's result."""
        self.number = 0
        """The position of the call's result in the order of delivery, or 0 if it has none yet."""
        self.was_finished = False
        """True if the call had its result as soon as it was made, without new work and without waiting."""
        self.is_new = False
        """True if the call has work to begin that no earlier run has recorded."""
        self.has_begun = False
        self.cancelled = False
        self._scheduler = scheduler
        self._resumed: asyncio.Future[None] | None = None

    async def wait_to_begin(self, phase: Phase, *, is_new: bool) -> None:
        """Wait until the call may begin new work, and enter `phase`."""
        self.is_new = is_new
        await self._pause(Phase.QUEUED)
        self.has_begun = True
        self.phase = phase

    async def wait_for_delivery(self, rows: Sequence[StepRow]) -> None:
        """Wait until the flow's code may receive the result that these finished rows make up."""
        self.result = [(row.name, row.key) for row in rows]
        self.was_finished = self.phase is Phase.STARTING
        await self._pause(Phase.FINISHED)

    def take_number(self) -> int:
        """Return the number to store with the result that the call is about to write."""
        if self.cancelled:
            return 0
        self.phase = Phase.WRITING
        return self._scheduler.take_number(self)

    def enter(self, phase: Phase) -> None:
        """Enter a phase in which the call waits. Raises CancelledError if the call's branch has been cancelled."""
        if self.cancelled:
            raise asyncio.CancelledError
        self.phase = phase
        self._scheduler.phase_changed(self)

    def resume(self) -> None:
        """End the call's wait for permission to begin, or for delivery."""
        if self._resumed is not None and not self._resumed.done():
            self._resumed.set_result(None)

    def cancel(self) -> None:
        """Interrupt the call. A write finishes first, because the record could otherwise appear after its deletion."""
        self.cancelled = True
        if self.phase not in _UNINTERRUPTIBLE:
            self.task.cancel()

    async def _pause(self, phase: Phase) -> None:
        self.enter(phase)
        self._resumed = self.task.get_loop().create_future()
        await self._resumed


CURRENT_CALL: ContextVar[ConcurrentCall | None] = ContextVar("relet_flow_call", default=None)
"""The concurrent call that the running code works for. It is None in a flow that has a single branch."""
