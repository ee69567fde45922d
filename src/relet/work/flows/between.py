"""The context of a flow between its steps. That code runs again each time the flow comes back; what it says is kept once."""

from __future__ import annotations

from typing import Any, NoReturn

from relet.errors import UsageError
from relet.store.port.records import JobUsage, Note
from relet.work.flows.journal import Journal
from relet.work.run import Run


class BetweenSteps:
    """A `relet.context.context.RunLink` that holds notes back until the next verb shows whether they are new."""

    def __init__(self, run: Run, journal: Journal) -> None:
        self._run = run
        self._journal = journal

    def __getattr__(self, name: str) -> Any:
        return getattr(self._run, name)

    def note(self, note: Note) -> None:
        """Costs always wait, to be written with the next record."""
        if self._journal.unasked or isinstance(note, JobUsage):
            self._journal.held.append(note)
        else:
            self._run.note(note)

    def begin_effects(self) -> NoReturn:
        """Refused: it would last until the flow ends."""
        raise UsageError(
            "A flow has no transaction of its own. Open ctx.transaction() in a step: it commits with the step's record."
        )
