"""Test a flow by running it repeatedly, with a simulated crash or cancellation at a different point each time.

The points are just before and just after each step is saved to the database. The code calls them boundaries.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Generic, NamedTuple, TypeVar

from relet.app import App
from relet.app.handles import Job
from relet.app.tasks.task import Call
from relet.job.state import State
from relet.job.steps import CHECKPOINT_NAME, PUBLISHED_NAME, StepKind, StepRow

R = TypeVar("R")

MAX_WAITS = 10_000

RecordHook = Callable[[StepRow, bool], bool]
"""A callback `(step, written)` that decides whether to kill the test worker while it saves a flow's step.

It is called before the save with `written=False`, and after the save with `written=True`. If it returns False, the
worker is killed at that point.
"""


class Fault(NamedTuple):
    """A fault to inject into a flow: killing the worker, cancelling the job, or both."""

    description: str
    kills: bool
    cancels: bool


FAULTS = (Fault("a kill", True, False), Fault("a cancel", False, True), Fault("a cancel and a kill", True, True))


class CrashTrials(Generic[R]):
    """The implementation of `Harness.crash_everywhere`."""

    def __init__(
        self,
        app: App,
        call: Call[R],
        events: Mapping[str, object],
        work: Callable[[RecordHook, Callable[[], None]], int],
        skip_ahead: Callable[[], bool],
    ) -> None:
        self._app = app
        self._call = call
        self._events = events
        self._work = work
        self._skip_ahead = skip_ahead
        self._boundaries: list[str] = []
        """The names of the boundaries in the latest run of the flow."""

    def run_all(self, reset: Callable[[], object], check: Callable[[Job[R]], object]) -> int:
        """Run the flow undisturbed, and then once for each fault at each boundary. Return the number of runs."""
        reset()
        check(first := self._run_trial(-1, FAULTS[0]))
        expected = self._final_outcome(first)
        boundary_count = len(self._boundaries)
        for boundary, fault in ((boundary, fault) for fault in FAULTS for boundary in range(boundary_count)):
            try:
                reset()
                job = self._run_trial(boundary, fault)
                actual = self._final_outcome(job)
                if actual != expected and not (fault.cancels and actual[0] is State.CANCELLED):
                    raise AssertionError(
                        f"The flow ended with {_describe_outcome(*actual)}, "
                        f"but without an injected fault it ends with {_describe_outcome(*expected)}."
                    )
                check(job)
            except AssertionError as error:
                at_crash_point = (
                    self._boundaries[boundary]
                    if boundary < len(self._boundaries)
                    else "at a point that the flow never reached"
                )
                raise AssertionError(
                    f"The flow failed the crash test with {fault.description} {at_crash_point}: {error}"
                ) from error
        return 1 + boundary_count * len(FAULTS)

    def _run_trial(self, boundary: int, fault: Fault) -> Job[R]:
        self._boundaries = []
        job = self._app._enqueue_call(self._call)
        awaited_events = set[str]()
        emitted = set[str]()
        cancels: list[Job[R]] = []

        def at_record(row: StepRow, written: bool) -> bool:
            self._boundaries.append(f"{'after' if written else 'before'} {_describe_write(row)}")
            is_fault_point = len(self._boundaries) - 1 == boundary
            if is_fault_point and fault.cancels:
                cancels.append(job)
            if row.kind is StepKind.WAIT:
                awaited_events.add(row.event)
            return not (is_fault_point and fault.kills)

        def cancel() -> None:
            while cancels:
                cancels.pop().cancel("cancelled by crash_everywhere")

        for _ in range(MAX_WAITS):
            self._work(at_record, cancel)
            if self._has_finished(job):
                return job
            due = (awaited_events & self._events.keys()) - emitted
            emitted |= due
            for event in sorted(due):
                self._app.emit(event, self._events[event])
            if not (due or self._skip_ahead()):
                break
        raise AssertionError(
            f"The flow does not end in this test: {self._app.why(job.id)[0]} If it waits for events, pass them as "
            "events={…} so that the test emits them."
        )

    def _has_finished(self, job: Job[R]) -> bool:
        with self._app._shared_store.use() as store:
            row = store.insights.job(job.id.bytes)
            flow = store.insights.flow(job.id.bytes)
        undo = flow.undo_state if flow else None
        return row is not None and row.state.ended and (undo in (None, State.WAITING) or undo.ended)

    def _final_outcome(self, job: Job[R]) -> tuple[State, Any]:
        """Return the final state and result of a flow's job.

        Raises AssertionError if the flow failed permanently before its first step, or its undo job failed permanently.
        """
        with self._app._shared_store.use() as store:
            row = store.insights.job(job.id.bytes)
            flow = store.insights.flow(job.id.bytes)
            undo = store.insights.job(flow.undo_id) if flow and flow.undo_id else None
        assert row is not None, "A job that has just finished must still be in the store."
        if undo is not None and undo.state is State.DEAD:
            raise AssertionError(
                f"The job that undoes the flow's steps failed permanently, so not all were undone: {undo.error}"
            )
        if row.state is State.DEAD and not self._boundaries:
            raise AssertionError(f"The flow failed permanently before it reached its first step: {row.error}")
        return row.state, job.result() if row.state is State.SUCCEEDED else None


def _describe_write(row: StepRow) -> str:
    if row.name == CHECKPOINT_NAME:
        return f"{row.task or 'a job'} saves the checkpoint {row.value}"
    return f"{row.key!r} is published" if row.name == PUBLISHED_NAME else f"{row.label} is recorded as {row.state}"


def _describe_outcome(state: State, result: object) -> str:
    return repr(result) if state is State.SUCCEEDED else f"the state {state}"


def kill_before_record(step: str) -> RecordHook:
    """Return a hook that kills the worker after this step has run, but before its result is recorded."""

    def at_record(row: StepRow, written: bool) -> bool:
        return written or row.under_way or step not in (row.name, row.label)

    return at_record
