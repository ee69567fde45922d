"""Handle tasks that call `fork()`, so that only the original process finishes the job.

The forked process may also return from the task's function, usually by mistake. It then exits like a finished program.
It does not save the job's result or run another job.
"""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from typing import Any, NoReturn

from relet.context import current
from relet.errors import UsageError
from relet.formats.redact import print_redacted
from relet.work.runs.run import Run
from relet.work.system.announcement import announce_forks
from relet.work.system.fork_safety import DefaultSigtermInForks, DieWithParent, at_fork, flush_output

OUTCOME_METHODS = ("returned", "raised", "outcome_if_stopped", "record_pass", "conclude", "settle")
"""The methods of `Run` that handle a job's outcome. In a forked process, a function that exits replaces them."""


class ForkHandlers:
    """The handlers that run when a worker's process forks.

    They keep the forked process from saving job results, logs or progress. If a task called `fork()`, they also make
    the forked process die when the worker does, and at SIGTERM.
    """

    def __init__(self, runs: Callable[[], Iterable[Run]]) -> None:
        self._runs = runs
        self._bond = DieWithParent()
        self._has_announced = False
        # An embedded worker's host, such as a web server, has its own handler. The host's own forks must keep that.
        pid = os.getpid()
        self._default_sigterm = DefaultSigtermInForks(lambda: os.getpid() == pid and _in_a_task())
        at_fork(before=self._before_fork, in_child=self._after_fork_in_child)

    def _before_fork(self) -> None:
        if _in_a_task():
            self._bond.prepare()
            if not self._has_announced:
                announce_forks()
                self._has_announced = True

    def _after_fork_in_child(self) -> None:
        for run in self._runs():
            disown(run)
        self._bond.begin(bound=_in_a_task())


def _in_a_task() -> bool:
    with suppress(UsageError):
        current()
        return True
    return False


def disown(run: Run) -> None:
    """In a forked process, disable this job's access to the store, so that the fork cannot save its result or logs."""
    for name in OUTCOME_METHODS:
        setattr(run, name, _exit_fork)
    for name in ("note", "stream"):
        setattr(run, name, _discard_update)
    run.begin_effects = _refuse_transaction
    run.stall = None


@contextmanager
def exit_if_forked() -> Generator[None]:
    """Exit a process that was forked inside this block when it reaches the block's end."""
    pid = os.getpid()
    try:
        yield
    finally:
        if os.getpid() != pid:
            _exit_fork(sys.exception())


def _exit_fork(*args: object) -> NoReturn:
    """Exit a process that a task has forked, with the status that a Python script would have.

    An exception in `args` is treated as uncaught. Without an exception, the status is 0.
    """
    status = 0
    match next((arg for arg in args if isinstance(arg, BaseException)), None):
        case None | SystemExit(code=None):
            pass
        case SystemExit(code=int(code)):
            status = code & 0xFF
        case error:
            status = 1
            print_redacted(error)
    flush_output()
    os._exit(status)


def _discard_update(note: object) -> None:  # noqa: ARG001  the update is discarded
    warnings.warn(
        "Logs, progress and usage reported through the task's context in a forked process are discarded. "
        "Pass the values back to the task's own process and report them there.",
        RuntimeWarning,
        stacklevel=4,
    )


def _refuse_transaction() -> Any:
    raise UsageError(
        "ctx.transaction() was called in a process that the task has forked. Only the task's own process can commit it "
        "when the job succeeds. Open the transaction in that process, or use your own connection."
    )
