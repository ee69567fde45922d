"""Run a continuous task: call its function in a loop until the job is stopped or a call fails.

Each call is a "pass". All passes belong to the same job, so only one worker runs the task at a time. After a graceful
stop, the job is requeued and another worker continues it. If a call fails, the loop ends and counts as a failed
attempt.
"""

from __future__ import annotations

from typing import Any, Protocol

from relet.app.tasks.awaitables import with_awaited_result_async
from relet.errors import Verdict
from relet.job.outcome import Outcome
from relet.work.runs.attempt import LEASE_LOST
from relet.work.runs.pace import Pace
from relet.work.runs.run import Run


class PassObserver(Protocol):
    """An observer that is notified before and after each pass."""

    def begin_pass(self, run: Run) -> None:
        """Start the timeout for the next pass."""
        ...

    def end_pass(self, run: Run) -> None:
        """Record that a pass has succeeded."""
        ...


def run_passes(run: Run, pace: Pace, observer: PassObserver) -> Outcome:
    """Run the passes in this thread, and return the job's outcome. Errors of the task propagate."""
    while (stop_outcome := _begin_pass(run, observer)) is None:
        pass_outcome = _end_pass(run, run.registered.fn(*run.args, **run.kwargs), observer)
        if pass_outcome is not None:
            return pass_outcome
        pace.sleep()
    return stop_outcome


async def run_passes_on_loop(run: Run, pace: Pace, observer: PassObserver) -> Outcome:
    """Like `run_passes`, for an async task."""
    while (stop_outcome := _begin_pass(run, observer)) is None:
        pass_outcome = _end_pass(
            run, await with_awaited_result_async(run.registered.fn)(*run.args, **run.kwargs), observer
        )
        if pass_outcome is not None:
            return pass_outcome
        await pace.sleep_on_loop()
    return stop_outcome


def _begin_pass(run: Run, observer: PassObserver) -> Outcome | None:
    """Prepare the next pass. If the job was asked to stop, return its outcome."""
    if (stop_outcome := run.outcome_if_stopped()) is not None:
        return stop_outcome
    if run.lease_left_us() <= 0:
        return LEASE_LOST
    observer.begin_pass(run)
    return run.outcome_if_stopped()


def _end_pass(run: Run, value: Any, observer: PassObserver) -> Outcome | None:
    """Return None to run another pass, or the job's outcome to end the loop.

    The loop ends if the job was asked to stop or interrupted, or if the function returned a `Verdict` such as `Snooze`.
    """
    if run.stop is not None:
        return run.outcome_if_stopped()
    if isinstance(value, Verdict) or run.interruption is not None:
        return run.returned(value)
    observer.end_pass(run)
    return None
