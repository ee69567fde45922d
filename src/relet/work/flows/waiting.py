"""The `Waiter` interface, which defines how a flow waits, and its implementation for synchronous flows.

Waiting is the only difference between synchronous and async flows.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from concurrent.futures import wait
from contextlib import AbstractAsyncContextManager, nullcontext
from queue import SimpleQueue
from threading import get_ident
from types import FrameType
from typing import Any, NamedTuple, NoReturn, TypeVar

from relet.app.tasks.awaitables import with_awaited_result
from relet.errors import UsageError
from relet.introspection.frames import is_frame_of, with_calling_frames
from relet.job.outcome import Outcome
from relet.job.steps import StepKey, StepRow
from relet.store.connections.current import RUNNING
from relet.store.port.flows import Recorded, StepRecord
from relet.work.flows.tries import StepTry
from relet.work.runs.run import Run

T = TypeVar("T")


class UnwindFlow(BaseException):
    """Raised to exit the function of a synchronous flow that is being suspended.

    Catching it does not keep the flow running, because every later call such as `flow.step` raises it again.
    """


class Finished(NamedTuple):
    """The flow's function has returned, or raised an error of its own."""


class Suspended(NamedTuple):
    """The flow leaves its worker to wait for these steps, sleeps, events and child jobs."""

    rows: Sequence[StepRow]


class Stopped(NamedTuple):
    """The run must end with this outcome, for example because its job was cancelled or a write has failed."""

    outcome: Outcome


class Failed(NamedTuple):
    """Relet has stopped the flow with an engine error, which fails the attempt. The flow cannot catch it."""

    error: Exception


RunEnd = Finished | Suspended | Stopped | Failed


class Waiter(ABC):
    """Runs a flow's function until it finishes or has to wait, and decides when the flow is suspended.

    The implementation of each call such as `flow.step` or `flow.sleep` must run inside `with waiter:`.
    """

    unwinds_with: type[BaseException] = UnwindFlow
    """The exception that is raised inside the flow's function to exit it when the flow is suspended or stopped."""

    def __init__(self, run: Run) -> None:
        self.end: RunEnd | None = None
        """How this run of the flow ends, once that is known. From then on, no new step starts. Set it with `end_with`."""
        self._run = run
        self._thread = get_ident()
        self._active_calls = 0
        """The number of calls such as `flow.step` or `flow.sleep` that are in progress, whether waiting or working."""
        self._stuck = False
        """True if the flow seems stuck in an `await` that Relet does not manage, such as on an `asyncio.Event`.

        A periodic check sets this flag, and any call such as `flow.step` clears it. If the flow is still stuck at the
        next check, a warning is logged.
        """
        self._sent: dict[StepKey, Any] = {}
        """The flow steps that are being saved, each with the future or queue on which the store's reply will arrive."""
        run.on_recorded = self._answered
        run.on_wake = self._stop_waiting

    @property
    def is_halted(self) -> bool:
        """Whether the run was cut short, so that it must write nothing more."""
        return isinstance(self.end, Stopped | Failed)

    def end_with(self, end: RunEnd) -> None:
        """Decide how the run ends. The first call counts, but one of the run's last writes can still stop it."""
        if self.end is None or (isinstance(end, Stopped) and not self.is_halted):
            self.end = end

    @property
    def is_called_by_flow(self) -> bool:
        """Whether the caller is the flow's own code, in the flow's own thread."""
        return RUNNING.get(None) is self._run and get_ident() == self._thread

    def check_caller(self) -> None:
        """Refuse a call such as `flow.step` if it is made inside another step or from another thread."""
        if RUNNING.get(self._run) is not self._run:
            raise UsageError(
                "A flow method, such as flow.step or flow.sleep, was called inside a step. "
                "Call it from the flow's own function, or from a helper that is not a step."
            )
        if get_ident() != self._thread:
            self.halt_with_error(
                UsageError(
                    "A flow method, such as flow.step or flow.sleep, was called from another thread. To run steps "
                    "concurrently, write the flow as `async def` and use asyncio.gather, or use flow.run_all."
                )
            )

    def run_call(self, work: Coroutine[Any, Any, T]) -> Awaitable[T]:
        """Return the awaitable for a call such as `flow.step`. Async flows wrap `work` to handle concurrent calls."""
        return work

    def notify(self) -> None:  # noqa: B027  a plain flow is suspended as soon as it waits
        """Check again whether the flow can be suspended."""

    def __enter__(self) -> None:
        self._active_calls += 1
        self._stuck = False

    def __exit__(self, _kind: object, _error: object, _traceback: object) -> None:
        self._active_calls -= 1

    def _send(self, record: StepRecord, waiting: object) -> None:
        run = self._run
        row = record.row
        self._sent[row.name, row.key] = waiting
        if run.record_hook is not None and not run.record_hook(row, False):
            return self._answered((row.name, row.key), Recorded())
        run.host.note(record)
        return None if run.stop is None else self._stop_waiting()

    def _stop_waiting(self) -> None:
        """If the flow's job was asked to stop, do not wait for the store to confirm the steps that are being saved.

        No step is lost, because the worker still saves the steps before it saves the flow's result.
        """
        for key in self._sent.copy() if self._run.stop is not None else ():
            self._answered(key, Recorded())

    @abstractmethod
    def _answered(self, key: StepKey, answer: Recorded | None) -> None:
        """Tell the waiting flow how the store answered its request to save a step. Safe to call from any thread.

        `answer` is None if the whole transaction was rejected because of invalid data.
        """

    @property
    def threads(self) -> AbstractAsyncContextManager[None]:
        """Return the context manager to enter before running a synchronous step function.

        An async flow runs such functions in threads, and this limits how many run at once.
        """
        return nullcontext()

    def drop_references(self) -> None:  # noqa: B027  a plain flow has nothing to drop
        """Break reference cycles after the run, so that its objects need not wait for the garbage collector."""

    async def has_other_branches(self) -> bool:
        """Return whether the flow has other unfinished asyncio tasks.

        The calling task and its ancestors do not count. Tasks that the flow has cancelled are given time to finish
        first.
        """
        return False

    def has_lagging_branches(self) -> bool:
        """Return whether an asyncio task of the flow awaits something else than Relet, and may yet reach a saved step."""
        return False

    def live_branches(self) -> Iterable[asyncio.Future[Any]]:
        """Return the unfinished asyncio tasks of the flow. Any thread may call this."""
        return ()

    def branch_errors(self) -> list[BaseException]:
        """Return the exceptions raised by the asyncio tasks that the flow has started."""
        return []

    def halt_with_error(self, error: Exception) -> NoReturn:
        """Fail the flow's current attempt with `error`, in a way that the flow's code cannot catch.

        This method raises a BaseException in place of `error`. So does every later flow method, such as `flow.step`.

        A resumed flow reruns its code, and must take the same path as before. `error` is not saved and might not happen
        on the rerun, so an `except` block for it could change that path.
        """
        self.set_engine_error(error)
        raise self.unwinds_with from error

    def set_engine_error(self, error: Exception) -> None:
        """Make the flow's current attempt fail with this error, unless the flow has already stopped or finished."""
        if self.end is None:
            self.end = Failed(with_calling_frames(error, self.is_outermost))

    @abstractmethod
    def is_outermost(self, frame: FrameType) -> bool:
        """Return whether this stack frame is the flow's outermost one, so that all its callers are worker code."""

    async def halt(self, outcome: Outcome | None = None) -> NoReturn:
        """Stop executing the flow at this point, and keep its other asyncio tasks from starting new work."""
        if outcome is not None:
            self.end_with(Stopped(outcome))
        while True:
            await self.park(())

    @abstractmethod
    async def drive(self, body: Callable[[], Any]) -> Any:
        """Run the flow's function, and return its result.

        If the flow is suspended midway, for example to sleep, the caller must ignore whatever this returns or raises.
        """

    @abstractmethod
    async def park(self, rows: Sequence[StepRow]) -> None:
        """Wait until one of these unfinished steps may be over, as when its event arrives or its time is up.

        The caller must then check the steps again. If the worker suspends the flow in the meantime, this method never
        returns.
        """

    @abstractmethod
    def send(self, record: StepRecord) -> Awaitable[Recorded | None]:
        """Queue a step to be saved in the worker's next store transaction, and wait for the store's reply."""

    @abstractmethod
    async def blocking(self, store_call: Callable[[], T]) -> T:
        """Run a blocking store call, and return its result."""

    @abstractmethod
    def call(self, step: StepTry) -> Awaitable[Outcome]:
        """Run one attempt of a step."""

    @abstractmethod
    async def run_shielded(self, work: Coroutine[Any, Any, T], *, spared: bool) -> T:
        """Run the coroutine `work` to completion, even if the asyncio task that awaits it is cancelled.

        With `spared=True`, the coroutine also survives a cancellation of the whole flow.
        """


class ThreadWaiter(Waiter):
    """Runs a synchronous flow, and suspends it as soon as it has to wait.

    The methods are coroutines only to share an interface with async flows. They block instead of yielding.
    """

    async def drive(self, body: Callable[[], Any]) -> Any:
        try:
            return body()
        except BaseException:
            if self.end is None:
                raise
        finally:
            self.end_with(Finished())

    def is_outermost(self, frame: FrameType) -> bool:
        return is_frame_of(frame, ThreadWaiter.drive)

    async def park(self, rows: Sequence[StepRow]) -> None:
        self.end_with(Suspended(rows))
        raise UnwindFlow

    async def send(self, record: StepRecord) -> Recorded | None:
        self._send(record, answers := SimpleQueue[Recorded | None]())
        return answers.get()

    def _answered(self, key: StepKey, answer: Recorded | None) -> None:
        if (answers := self._sent.pop(key, None)) is not None:
            answers.put(answer)

    async def blocking(self, store_call: Callable[[], T]) -> T:
        return store_call()

    async def call(self, step: StepTry) -> Outcome:
        if step.registered.is_async:
            return with_awaited_result(step.call_on_loop)()
        if not step.has_time_limit:
            return step.call()
        outcome = step.call_in_thread()
        try:
            for seconds in step.timeouts_s():
                if wait([outcome], seconds).done:
                    break
        finally:
            timed_out = None if outcome.done() else step.abandon(step.timeout_stop)
        return timed_out or outcome.result()

    async def run_shielded(self, work: Coroutine[Any, Any, T], *, spared: bool) -> T:  # noqa: ARG002  it has no branches
        return await work
