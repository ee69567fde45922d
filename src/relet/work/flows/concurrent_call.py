"""Track a call such as `flow.step` that runs concurrently with others, for example under `asyncio.gather`.

Each call does its work in a separate asyncio task, and the caller only awaits the result. This hides the timing of
steps, writes and cancellations from the flow's code, because that timing differs when the flow resumes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextvars import ContextVar
from enum import Enum, auto
from typing import Protocol

from relet.job.steps import StepKey, StepRow


class Phase(Enum):
    """The stage that a concurrent call, such as a `flow.step` under `asyncio.gather`, has reached."""

    STARTING = auto()
    """The call is looking up its saved state, or completing a wait that ended while the flow was suspended."""
    QUEUED = auto()
    """The call has work to do, but must wait until the flow has received the results saved by earlier runs."""
    RUNNING_STEP = auto()
    WRITING = auto()
    PARKED = auto()
    """The call is waiting for an event, a child job or a due time."""
    FINISHED = auto()
    """The call's result is saved, but has not been returned to the flow's code yet."""


_UNINTERRUPTIBLE = (Phase.STARTING, Phase.WRITING)


class Scheduler(Protocol):
    """Decides when concurrent calls may begin their work and return their results."""

    def phase_changed(self, call: ConcurrentCall) -> None: ...

    def take_number(self, call: ConcurrentCall) -> int: ...


class ConcurrentCall:
    """The state of one call, such as `flow.step`, that an async flow makes concurrently with other calls."""

    task: asyncio.Task[None]
    """The asyncio task that does the call's work."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.phase = Phase.STARTING
        self.keys: list[StepKey] = []
        """The keys of the waits, sleeps and child jobs that the call has asked for."""
        self.result: Sequence[StepKey] = ()
        """The keys of the finished steps whose values this call returns."""
        self.number = 0
        """This call's position in the order in which results are returned to the flow, or 0 if not assigned yet."""
        self.was_finished = False
        """True if the call's result was available immediately, with nothing to run or wait for."""
        self.is_new = False
        """True if no earlier run of the flow has saved this call's step."""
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
        """Wait until it is this call's turn to return its result to the flow. `rows` are its finished steps."""
        self.result = [(row.name, row.key) for row in rows]
        self.was_finished = self.phase is Phase.STARTING
        await self._pause(Phase.FINISHED)

    def take_number(self) -> int:
        """Assign and return the sequence number that decides when the flow receives this call's result."""
        if self.cancelled:
            return 0
        self.phase = Phase.WRITING
        return self._scheduler.take_number(self)

    def enter(self, phase: Phase) -> None:
        """Move the call to a waiting phase. Raises CancelledError if the calling asyncio task was cancelled."""
        if self.cancelled:
            raise asyncio.CancelledError
        self.phase = phase
        self._scheduler.phase_changed(self)

    def resume(self) -> None:
        """Wake the call, so that it can start its work or return its result."""
        if self._resumed is not None and not self._resumed.done():
            self._resumed.set_result(None)

    def cancel(self) -> None:
        """Cancel the call, but let a database write in progress finish first.

        A late write could otherwise recreate a step that the cancellation has deleted.
        """
        self.cancelled = True
        if self.phase not in _UNINTERRUPTIBLE:
            self.task.cancel()

    async def _pause(self, phase: Phase) -> None:
        self.enter(phase)
        self._resumed = self.task.get_loop().create_future()
        await self._resumed


CURRENT_CALL: ContextVar[ConcurrentCall | None] = ContextVar("relet_flow_call", default=None)
"""The concurrent flow call, such as a `flow.step`, that is being executed.

None if the flow has only one asyncio task.
"""
