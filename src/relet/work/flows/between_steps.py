"""Prevent duplicate logs, progress and costs when a flow resumes and reruns the code between its steps."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NoReturn

from relet.errors import UsageError
from relet.store.connections.current import RUNNING
from relet.store.port.values import JobUpdate, JobUsage
from relet.work.flows.journal import Journal
from relet.work.runs.run import Run


class BetweenSteps:
    """Handles the logs, progress and costs that a flow reports outside its steps.

    The code between steps runs again each time the flow resumes. Its reports are therefore buffered until the next call
    such as `flow.step` shows whether they are new or duplicates.
    """

    def __init__(self, run: Run, journal: Journal, halt_with_error: Callable[[Exception], NoReturn]) -> None:
        self._run = run
        self._journal = journal
        self._halt_with_error = halt_with_error
        self._warnings: set[str] = set()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._run, name)

    def note(self, note: JobUpdate) -> None:
        """Report a log line, progress or a cost, or buffer it if an earlier run may have reported it already.

        Costs are always buffered, so that they are saved with the next step. The exception is a report from inside a
        step, such as a closure that calls `flow.cost`. That belongs to the step's attempt and is never buffered.
        """
        journal = self._journal
        # A thread started by a step does not inherit the `RUNNING` context variable, which identifies the step.
        if journal.active_tries and RUNNING.get(None) is not self._run:
            journal.report(note)
        elif isinstance(note, JobUsage):
            journal.held_reports.append(partial(journal.report, note))
        else:
            journal.unless_replayed(partial(journal.report, note))

    def unless_replayed(self, report: Callable[[], object]) -> None:
        self._journal.unless_replayed(report)

    def warn_once(self, message: str) -> None:
        def warn() -> None:
            if message not in self._warnings:
                self._warnings.add(message)
                self._run.warn(message)

        self._journal.unless_replayed(warn)

    def begin_effects(self) -> NoReturn:
        """Refuse to open a database transaction outside a step, and stop the run.

        Such a transaction would stay open until the flow ends.
        """
        self._halt_with_error(
            UsageError(
                "A flow has no transaction of its own. Open ctx.transaction() in a step: the transaction then commits "
                "together with the step's result."
            )
        )
