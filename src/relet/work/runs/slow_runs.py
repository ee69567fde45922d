"""Write the stack of a run that makes no progress into its job's log, so that an operator can see where it hangs."""

from __future__ import annotations

from traceback import FrameSummary, format_list

from relet.formats.duration import format_us
from relet.formats.textsafe import STACK_CHARS, from_user_code, storable_text
from relet.job.job import ClaimKey
from relet.runtime.clock import FAR_FUTURE, FAR_PAST, MINUTE, SECOND
from relet.work.runs.run import Run

SLOW_AFTER_US = 10 * MINUTE
CHECK_EVERY_US = 5 * SECOND


class SlowRuns:
    """Finds slow runs by looking at all of them now and then, so that a quick run costs nothing."""

    def __init__(self, runs: dict[ClaimKey, Run]) -> None:
        self._runs = runs
        self._check_at = FAR_PAST
        self._report_at: dict[ClaimKey, int] = {}
        """When each run counts as slow, or `FAR_FUTURE` once it has been reported."""

    def check(self, now: int) -> None:
        if now < self._check_at:
            return
        self._check_at = now + CHECK_EVERY_US
        self._report_at = {key: self._check(run, now) for key, run in self._runs.copy().items() if _is_watched(run)}

    def _check(self, run: Run, now: int) -> int:
        """Report the run if it is due. Return when to report it otherwise."""
        report_at = self._report_at.get(run.key)
        if report_at == FAR_FUTURE:
            return FAR_FUTURE
        if report_at is None or run.has_progressed:
            run.has_progressed = False
            return now + SLOW_AFTER_US
        if now < report_at:
            return report_at
        _log_stack(run)
        return FAR_FUTURE


def stack_text(frames: list[FrameSummary]) -> str:
    """Format where a run is now, for the worker's log. Return "" if none of the frames is the application's."""
    lines = "".join(format_list(from_user_code(frames)))
    return lines and storable_text(f"Stack (most recent call last):\n{lines}", STACK_CHARS)


def _is_watched(run: Run) -> bool:
    """Leave out continuous routines, and runs that merely wait for another library's worker."""
    return run.begun and run.pace is None and not run.registered.spec.ignores_timeout


def _log_stack(run: Run) -> None:
    frames = from_user_code(run.executor.frames_of(run))
    if frames:
        run.warn(
            f"This run has reported no progress for {format_us(SLOW_AFTER_US)}. It is here (most recent call last):"
        )
    for frame in frames:  # A log shows line breaks as escapes, so each frame gets a line of its own.
        run.warn(f'File "{frame.filename}", line {frame.lineno}, in {frame.name}: {frame.line}')
