"""Track a call such as `flow.step` that runs concurrently with others, for example under `asyncio.gather`.

A flow reruns its code when it resumes, and must behave the same each time. The timing of steps, writes and
cancellations differs between runs, so it is hidden from the flow. Each call works in a separate asyncio task, and the
flow only awaits the result.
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
    """The call has just begun, and is checking whether an earlier run of the flow has already saved its result.

    A wait that ended while the flow was suspended, such as a `flow.sleep` whose time is up, also completes in this
    phase.
    """
    QUEUED = auto()
    """The call, such as `flow.step`, has new work to do, and is waiting for permission to start it.

    A resumed flow must first receive the saved results of its earlier steps.
    """
    RUNNING_STEP = auto()
    WRITING = auto()
    PARKED = auto()
    """A call such as `flow.wait_for` or `flow.sleep` is waiting for an event, a child job or a point in time."""
    FINISHED = auto()
    """The result of a call such as `flow.step` is saved, but has not been returned to the flow's code yet."""


class Scheduler(Protocol):
    """Decides when a flow's concurrent calls, such as `flow.step`, may begin their work and return their results."""

    def phase_changed(self, call: ConcurrentCall) -> None: ...

    def take_number(self, call: ConcurrentCall) -> int: ...


class ConcurrentCall:
    """The state of one call, such as `flow.step`, that an async flow makes concurrently with other calls."""

    task: asyncio.Task[None]
    """The asyncio task that runs the flow method, such as `flow.step`, in the background."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.phase = Phase.STARTING
        self.keys: list[StepKey] = []
        """The events, sleeps and child jobs that this call, such as a `flow.wait_for`, has waited for.

        Each is saved as a step, and is listed here as (step name, step key).
        """
        self.result: Sequence[StepKey] = ()
        """The (name, key) of each finished step whose result is about to be returned to the flow's code."""
        self.number = 0
        """A sequence number that decides when this call returns its result to the flow, or 0 if not assigned yet.

        If the flow awaits several calls such as `flow.step` at once, the lowest number returns first. The number is
        saved, so that a resumed flow gets its results in the same order.
        """
        self.was_finished = False
        """True if the step's result was available immediately, so that the flow had nothing to run or wait for."""
        self.is_new = False
        """True if this call, such as a `flow.step`, is new, and was not saved by an earlier run of the flow."""
        self.has_begun = False
        self.cancelled = False
        self._scheduler = scheduler
        self._resumed: asyncio.Future[None] | None = None

    @property
    def is_writing(self) -> bool:
        """Whether the call may be writing to the store, and so must not be interrupted."""
        return self.phase in (Phase.STARTING, Phase.WRITING)

    async def wait_to_begin(self, phase: Phase, *, is_new: bool) -> None:
        """Wait until this step may start, and then set its state to `phase`.

        A resumed flow must replay the saved results of its earlier steps before it starts a new step.
        """
        self.is_new = is_new
        await self._pause(Phase.QUEUED)
        self.has_begun = True
        self.phase = phase

    async def wait_for_delivery(self, rows: Sequence[StepRow]) -> None:
        """Wait until it is the turn of this call, such as a `flow.step`, to return its result to the flow's code.

        Concurrent calls must return in the same order each time the flow resumes. `rows` are the finished steps that
        make up the result.
        """
        self.result = [(row.name, row.key) for row in rows]
        self.was_finished = self.phase is Phase.STARTING
        await self._pause(Phase.FINISHED)

    def take_number(self) -> int:
        """Give this step's result the next sequence number, and return the number (0 if the step was cancelled).

        A flow receives the results of its concurrent steps in the order of these numbers.
        """
        if self.cancelled:
            return 0
        self.phase = Phase.WRITING
        return self._scheduler.take_number(self)

    def enter(self, phase: Phase) -> None:
        """Set the phase (such as running or finished) of this `Flow` method call, and notify the flow's scheduler.

        Raises CancelledError if the call has been cancelled.
        """
        if self.cancelled:
            raise asyncio.CancelledError
        self.phase = phase
        self._scheduler.phase_changed(self)

    def resume(self) -> None:
        """Let this waiting `flow.step` (or similar call) continue, either to start its work or to return its result."""
        if self._resumed is not None and not self._resumed.done():
            self._resumed.set_result(None)

    def cancel(self) -> None:
        """Cancel this call, such as a `flow.step`. If it is writing to the database, let that write finish first.

        Relet may delete the row of a cancelled step. If the write were abandoned, it could still reach the database
        after the deletion, and would then recreate the row.
        """
        self.cancelled = True
        if not self.is_writing:
            self.task.cancel()

    async def _pause(self, phase: Phase) -> None:
        self.enter(phase)
        self._resumed = self.task.get_loop().create_future()
        await self._resumed


CURRENT_CALL: ContextVar[ConcurrentCall | None] = ContextVar("relet_flow_call", default=None)
"""The call, such as `flow.step`, that is executing now, if the flow makes several such calls concurrently.

None if the flow runs in a single asyncio task.
"""
