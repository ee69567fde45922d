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
    """Keeps a resumed flow from reporting the same logs, progress and costs twice.

    The code between steps runs again each time the flow resumes, so whatever it reports is buffered. The next call such
    as `flow.step` decides: if that step is new, the reports are sent, and otherwise they are dropped as duplicates.
    """

    def __init__(self, run: Run, journal: Journal, halt_with_error: Callable[[Exception], NoReturn]) -> None:
        self._run = run
        self._journal = journal
        self._halt_with_error = halt_with_error
        self._warnings: set[str] = set()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._run, name)

    def note(self, note: JobUpdate) -> None:
        """Report a log line, progress or a cost of the flow.

        The report is buffered if an earlier run of the flow may have made it already. Costs are always buffered, so
        that they are saved with the next step.

        A report from inside a step is never buffered, because it belongs to that step's attempt. An example is a
        closure that runs as a step and calls `flow.cost`.
        """
        journal = self._journal
        # Detect a report from inside a step by checking that it does not come from the flow's own code. Looking for the
        # step in `RUNNING` would fail, because a thread that the step starts does not inherit that context variable.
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
        """Stop the flow with an error, because it called `ctx.transaction()` outside a step.

        Such a transaction would stay open until the flow ends.
        """
        self._halt_with_error(
            UsageError(
                "A flow has no transaction of its own. Open ctx.transaction() in a step: the transaction then commits "
                "together with the step's result."
            )
        )
