"""Keep the reports of the code between a flow's steps from being repeated each time that code is replayed."""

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
    """The backend of a flow's own context, which handles the logs, progress and usage that the flow reports.

    The code between steps runs again each time the flow resumes. Its reports are therefore held back until the next
    call such as `flow.step` shows whether they are new or replayed.
    """

    def __init__(self, run: Run, journal: Journal, halt_with_error: Callable[[Exception], NoReturn]) -> None:
        self._run = run
        self._journal = journal
        self._halt_with_error = halt_with_error
        self._warnings: set[str] = set()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._run, name)

    def note(self, note: JobUpdate) -> None:
        """Report a job update, or hold it back if the flow may be replaying.

        Usage (cost) entries are always held back, so that they are written together with the next step. An update from
        inside a step, such as a closure that calls `flow.cost`, belongs to that try and is never held back.
        """
        journal = self._journal
        # A thread that a step has started does not inherit `RUNNING`.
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
        """Halt the run, because a transaction outside a step would stay open until the flow ends."""
        self._halt_with_error(
            UsageError(
                "A flow has no transaction of its own. Open ctx.transaction() in a step: the transaction then commits "
                "together with the step's result."
            )
        )
