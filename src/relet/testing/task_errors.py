"""Show a test the exceptions of its tasks, flow steps and hooks, which a worker would only store or log."""

from __future__ import annotations

import sys
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import Literal, NamedTuple, get_args

from relet.app.tasks.hooks import Hook
from relet.errors import FlowHeld, UsageError
from relet.formats.redact import redact
from relet.formats.textsafe import stack_of
from relet.introspection.frames import traceback_lines
from relet.job.error_matching import is_final_flow_error
from relet.logs import get_logger

ErrorMode = Literal["report", "raise", "ignore"]


class _Failure(NamedTuple):
    subject: str
    """What has failed, such as "task shop.charge"."""
    error: BaseException
    is_logged: bool


class TaskErrors:
    """Collects the exceptions of a run, and reports or raises them once its outcome is stored."""

    def __init__(self, mode: str, worker_hooks: Sequence[Hook]) -> None:
        self.set_mode(mode)
        self._worker_hooks = worker_hooks
        self._pending: list[_Failure] = []
        self._reported: set[str] = set()
        self._depth = 0

    def set_mode(self, mode: str) -> None:
        """Choose what happens to further exceptions. Raises UsageError for an unknown mode."""
        if mode not in get_args(ErrorMode):
            raise UsageError(f'errors={mode!r} is not valid. Give "report", "raise" or "ignore".')
        self._mode = mode

    def add(self, subject: str, error: BaseException, *, is_logged: bool = False) -> None:
        """Note an exception, unless it only repeats the failure of a step, a hook or another item of the same chunk."""
        is_repeat = any(each.error in (error, error.__cause__) or is_final_flow_error(error) for each in self._pending)
        if self._mode != "ignore" and not is_repeat:
            if names := ", ".join(hook.name for hook in self._worker_hooks):
                error.add_note(
                    f"The test harness does not run around_worker hooks, which may reach real services: {names}. If the "
                    "task needs what they set up, provide that in a fixture, or test it under `with app.worker():`."
                )
            self._pending.append(_Failure(subject, error, is_logged))

    @contextmanager
    def collecting(self) -> Generator[None]:
        """Report or raise the block's exceptions at its end.

        Inline mode nests these blocks. Only the outermost raises, or a job would fail the one that has enqueued it.
        """
        self._depth += 1
        try:
            yield
        finally:
            self._depth -= 1
        self.deliver()

    def deliver(self) -> None:
        """Report the noted exceptions or raise the first, unless a job is still running."""
        if self._depth:
            return
        # A flow that the source check refuses would never run in production, whatever the test expects of it.
        first = next((each for each in self._pending if self._mode == "raise" or _is_source_mistake(each.error)), None)
        if first is not None:
            self._pending.remove(first)
        self.report()
        if first is not None:
            raise first.error

    def report(self) -> None:
        """Log the noted exceptions and pass them to pytest's summary, once for each line that raises."""
        failures, self._pending = self._pending, []
        for subject, error, is_logged in failures:
            cause = f"{subject} {type(error).__qualname__} {traceback_lines(error)[-1:]}"
            if cause in self._reported:
                continue
            self._reported.add(cause)
            if not is_logged:
                get_logger("relet.testing").warning("%s failed in a test", subject, exc_info=error)
            if (plugin := sys.modules.get("relet.contrib.pytest_plugin")) and plugin.SESSIONS:
                plugin.TASK_ERRORS.append((cause, redact(f"{subject} failed:\n{stack_of(error)}")))


def _is_source_mistake(error: BaseException) -> bool:
    return isinstance(error, FlowHeld) and error.is_source_mistake
