"""Turn repeated reads of a job into a stream of change events. This implements `job.events()`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any
from zlib import crc32

from relet.errors import UsageError
from relet.job.state import State
from relet.records import LogEntry
from relet.store.port.rows import JobRow

if TYPE_CHECKING:
    from relet.records.flows import StepInfo
    from relet.store.port.store import Insights

LOG_PAGE = 500
POLL_INTERVAL_US = 100_000
POLL_INTERVAL_PER_STEP_US = 500
"""How much the polling interval of `job.events()` grows for each step of a flow, in microseconds.

Every poll reads all of the flow's steps, so a large flow is polled less often.
"""

_CURSOR = re.compile(r"(\d{1,9}):(-?\d{1,9})(?:\.(\d{1,9})\.(\d{1,10}))?:(\w*):(.*)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class JobEvent:
    """One change of a job. To resume after it, pass its cursor: `job.events(after=event.cursor)`."""

    kind: str
    """The kind of change: "state", "progress", "log" or "step"."""
    state: State
    percent: float | None
    message: str
    """The text of the log line or of the progress report. If the event says that the job has failed permanently, its
    error.
    """
    level: str
    """The level of the log line. Empty for other kinds of events."""
    cursor: str
    step: StepInfo | None = None
    """The flow step that has changed, for an event of kind "step". `message` is then the step's label."""
    fields: Mapping[str, Any] = field(default_factory=dict[str, Any], hash=False)
    """The keyword arguments that were passed to `ctx.log`. Empty for other kinds of events."""


class JobWatcher:
    """Remembers how much of a job's logs, state, progress and flow steps `job.events()` has already reported.

    This position can be saved as a cursor.
    """

    def __init__(self, claim: int = 0, n: int = -1, state: str = "", progress: str = "") -> None:
        self.over = False
        """True once the job has finished and all its events have been reported."""
        self.pause_us = 0
        """The time to wait before the next read, in microseconds."""
        self._log_position = (claim, n)
        self._state = state
        self._progress = progress
        self._steps: set[str] = set()
        self._finished_steps = (0, 0)
        """How many of the flow's first steps the client has seen finish, and a checksum of those steps.

        A reconnecting client sends both numbers back, so that it does not receive those steps again. Listing the steps
        themselves would take too much space.
        """

    @classmethod
    def parse(cls, cursor: str) -> JobWatcher:
        """Create a watcher that continues after an earlier event of the job.

        `cursor` is that event's position (`event.cursor`). Raises UsageError if it is invalid.
        """
        if not cursor:
            return cls()
        match = _CURSOR.fullmatch(cursor)
        if match is None:
            raise UsageError(
                f"{cursor!r} is not a valid cursor. To continue after an earlier event of the job, pass after=event.cursor."
            )
        claim, n, count, checksum, state, progress = match.groups("0")
        # Older Relet versions put the job's progress text in the cursor instead of its hash, so hash any such text.
        watcher = cls(int(claim), int(n), state, progress if re.fullmatch("[0-9a-f]*", progress) else _digest(progress))
        watcher._finished_steps = (int(count), int(checksum))
        return watcher

    @property
    def cursor(self) -> str:
        """A string that records which events have been reported, from which `parse` can resume.

        It contains no text from the job, so it is safe in an HTTP header.
        """
        count, checksum = self._finished_steps
        return f"{self._log_position[0]}:{self._log_position[1]}.{count}.{checksum}:{self._state}:{self._progress}"

    def read(self, insights: Insights, row: JobRow) -> list[JobEvent]:
        """Return the job's events since the previous call, and remember them as reported."""
        from relet.operations.flows import steps_of

        events = [
            self._log_event(row, LogEntry.of(line)) for line in insights.logs(row.id, self._log_position, LOG_PAGE)
        ]
        # After a full page of log lines, more may follow. Report them all before any change of the job's state.
        if len(events) == LOG_PAGE:
            self.pause_us = 0
            return events
        steps = steps_of(insights, insights.flow(row.id))
        self.over, self.pause_us = row.state.ended, POLL_INTERVAL_US + POLL_INTERVAL_PER_STEP_US * len(steps)
        return [*events, *self._step_events(row, steps), *self._progress_and_state_events(row)]

    def _log_event(self, row: JobRow, line: LogEntry) -> JobEvent:
        self._log_position = (line.claim, line.n)
        return JobEvent("log", row.state, row.percent, line.message, line.level, self.cursor, fields=line.fields)

    def _step_events(self, row: JobRow, steps: Sequence[StepInfo]) -> Iterator[JobEvent]:
        fingerprints = [
            repr((step.round, step.name, step.key, step.state, step.failed_tries, step.due_at)) for step in steps
        ]
        count, checksum = self._finished_steps
        # Finished steps are normally reported only once, but a retry of the flow can change them.
        # If their checksum has changed, go through all steps again.
        if crc32("".join(fingerprints[:count]).encode()) != checksum:
            count, checksum = self._finished_steps = (0, 0)
        reported, self._steps = self._steps.union(fingerprints[:count]), set(fingerprints)
        for n, (step, fingerprint) in enumerate(zip(steps, fingerprints, strict=True)):
            if n == count and (step.ended_at or step.state == "stopped"):
                count, checksum = self._finished_steps = (n + 1, crc32(fingerprint.encode(), checksum))
            if fingerprint not in reported:
                yield JobEvent("step", row.state, row.percent, step.label, "", self.cursor, step)

    def _progress_and_state_events(self, row: JobRow) -> Iterator[JobEvent]:
        progress = "" if row.percent is None else _digest(f"{row.percent:g} {row.message or ''}")
        if progress and progress != self._progress:
            self._progress = progress
            yield JobEvent("progress", row.state, row.percent, row.message or "", "", self.cursor)
        if row.state != self._state:
            self._state = row.state.value
            yield JobEvent("state", row.state, row.percent, row.error or "", "", self.cursor)


def _digest(text: str) -> str:
    return f"{crc32(text.encode(errors='replace')):x}"
