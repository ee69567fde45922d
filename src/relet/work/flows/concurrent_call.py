"""Track a call such as `flow.step` that runs concurrently with others, for example under `asyncio.gather`.

Each call does its work in a separate asyncio task, and the flow's code only awaits the result. The flow's code
therefore cannot observe when steps, writes and cancellations really happen. It must not depend on that timing, because
the timing is different when the flow resumes.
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
    """The call is ready to start new work, but the resumed flow must first receive the results of its earlier runs."""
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
        """The (name, key) pairs that identify the waits, sleeps and child jobs of this call."""
        self.result: Sequence[StepKey] = ()
        """The keys of the finished steps whose values this call returns."""
        self.number = 0
        """This call's place in the order in which the flow receives results, or 0 if it has no place yet.

        Concurrent calls return lowest number first. The number is saved, so that a resumed flow sees the same order.
        """
        self.was_finished = False
        """True if the call's result was available immediately, with nothing to run or wait for."""
        self.is_new = False
        """True if no earlier run of the flow has saved this call's step."""
        self.has_begun = False
        self.cancelled = False
        self._scheduler = scheduler
        self._resumed: asyncio.Future[None] | None = None

    async def wait_to_begin(self, phase: Phase, *, is_new: bool) -> None:
        """Wait until this call may start new work, and then set its phase to `phase`.

        A resumed flow must receive the saved results of its earlier runs before any new work starts.
        """
        self.is_new = is_new
        await self._pause(Phase.QUEUED)
        self.has_begun = True
        self.phase = phase

    async def wait_for_delivery(self, rows: Sequence[StepRow]) -> None:
        """Wait until this call may return its result, so that concurrent calls return in the same order in every run.

        `rows` are the finished steps that make up the result.
        """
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
        """Set the call's phase, and notify the scheduler. Raises CancelledError if the call has been cancelled."""
        if self.cancelled:
            raise asyncio.CancelledError
        self.phase = phase
        self._scheduler.phase_changed(self)

    def resume(self) -> None:
        """Wake the call, so that it can start its work or return its result."""
        if self._resumed is not None and not self._resumed.done():
            self._resumed.set_result(None)

    def cancel(self) -> None:
        """Cancel this call of a flow method, such as `flow.step`, but do not interrupt a database write that it has
        begun.

        The cleanup after a cancellation can delete the step's row. An interrupted write could still reach the database
        after that deletion, and would then bring the row back.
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
