"""What changes about a job while somebody watches it."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING
from zlib import crc32

from relet.errors import UsageError
from relet.job.state import State
from relet.records import LogEntry
from relet.store.port.rows import JobRow

if TYPE_CHECKING:
    from relet.records.flows import StepInfo
    from relet.store.port.insights import Insights

LOG_PAGE = 500
PAUSE_US = 100_000
PAUSE_PER_STEP_US = 500
"""Each read takes all steps, so a large flow is read less often."""

_CURSOR = re.compile(r"(\d{1,9}):(-?\d{1,9})(?:\.(\d{1,9})\.(\d{1,10}))?:(\w*):(.*)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class JobEvent:
    """Something that changed about a job. `cursor` resumes behind it: `job.events(after=event.cursor)`."""

    kind: str
    """state, progress, log or step."""
    state: State
    percent: float | None
    message: str
    """Of a log line or of the progress; for a state, the error of a job that is dead."""
    level: str
    """Of a log line."""
    cursor: str
    step: StepInfo | None = None
    """The step of a flow that has changed; `message` is then its label."""


class Seen:
    """What a watcher knows: the last log line, state, progress and steps. Its text form is a cursor."""

    def __init__(self, claim: int = 0, n: int = -1, state: str = "", progress: str = "") -> None:
        self.over = False
        """The job has ended, and all was reported."""
        self.pause_us = 0
        """How long to wait before the next read."""
        self._log = (claim, n)
        self._state = state
        self._progress = progress
        self._steps: set[str] = set()
        self._settled = (0, 0)
        """How many of the first steps have ended and were reported, and a checksum of them: all that a cursor has room for."""

    @classmethod
    def parse(cls, cursor: str) -> Seen:
        """The other way. Raises UsageError for what is no cursor."""
        if not cursor:
            return cls()
        found = _CURSOR.fullmatch(cursor)
        if found is None:
            raise UsageError(f"{cursor!r} is no cursor; take one from an event: after=event.cursor.")
        claim, n, count, checksum, state, progress = found.groups("0")
        seen = cls(
            int(claim), int(n), state, progress if re.fullmatch("[0-9a-f]*", progress) else _digest(progress)
        )  # once it was text
        seen._settled = (int(count), int(checksum))
        return seen

    @property
    def cursor(self) -> str:
        """What `parse` reads. It holds no text of the job, so it may stand in a header."""
        count, checksum = self._settled
        return f"{self._log[0]}:{self._log[1]}.{count}.{checksum}:{self._state}:{self._progress}"

    def read(self, insights: Insights, row: JobRow) -> list[JobEvent]:
        """What is new about this job, and is seen from now on."""
        from relet.operations.flows import steps_of

        events = [self._line(row, LogEntry.of(line)) for line in insights.logs(row.id, self._log, LOG_PAGE)]
        if len(events) == LOG_PAGE:  # the state must wait for the lines behind these
            self.pause_us = 0
            return events
        steps = steps_of(insights, insights.flow(row.id))
        self.over, self.pause_us = row.state.ended, PAUSE_US + PAUSE_PER_STEP_US * len(steps)
        return [*events, *self._changed_steps(row, steps), *self._changes(row)]

    def _line(self, row: JobRow, line: LogEntry) -> JobEvent:
        self._log = (line.claim, line.n)
        return JobEvent("log", row.state, row.percent, line.message, line.level, self.cursor)

    def _changed_steps(self, row: JobRow, steps: Sequence[StepInfo]) -> Iterator[JobEvent]:
        marks = [repr((step.round, step.name, step.key, step.state, step.failed_tries, step.due_at)) for step in steps]
        count, checksum = self._settled
        if crc32("".join(marks[:count]).encode()) != checksum:  # a retry has opened one again
            count, checksum = self._settled = (0, 0)
        known, self._steps = self._steps.union(marks[:count]), set(marks)
        for n, (step, mark) in enumerate(zip(steps, marks, strict=True)):
            if n == count and (step.ended_at or step.state == "stopped"):
                count, checksum = self._settled = (n + 1, crc32(mark.encode(), checksum))
            if mark not in known:
                yield JobEvent("step", row.state, row.percent, step.label, "", self.cursor, step)

    def _changes(self, row: JobRow) -> Iterator[JobEvent]:
        progress = "" if row.percent is None else _digest(f"{row.percent:g} {row.message or ''}")
        if progress and progress != self._progress:
            self._progress = progress
            yield JobEvent("progress", row.state, row.percent, row.message or "", "", self.cursor)
        if row.state != self._state:
            self._state = row.state.value
            yield JobEvent("state", row.state, row.percent, row.error or "", "", self.cursor)


def _digest(text: str) -> str:
    return f"{crc32(text.encode(errors='replace')):x}"
