"""A worker's report that one async task blocks its event loop, and the words for it. This module does no I/O."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from relet.formats.duration import format_us
from relet.formats.ids import id_text
from relet.formats.textsafe import one_line
from relet.runtime.clock import SECOND

BLOCKING_ADVICE = "make that task a plain def, or pass the blocking call to asyncio.to_thread"


class Culprit(NamedTuple):
    """The job and the line that block an event loop. The fields of an unknown job or line are empty."""

    job_id: bytes = b""
    task: str = ""
    file: str = ""
    line: int = 0
    function: str = ""

    def describe(self) -> str:
        """Name the job and the line. The line's source is left out, because alerts send this to other services."""
        job = f"job {id_text(self.job_id)} of {self.task}" if self.job_id else "async code"
        return one_line(f"{job} ({self.file}, line {self.line}, in {self.function})" if self.file else job)


class BlockedLoop(msgspec.Struct, frozen=True):
    """A block of a worker's event loop. It is stored as JSON."""

    session_id: bytes
    worker: str
    culprit: Culprit
    tasks: frozenset[str]
    """The tasks that need the loop."""
    since_at: int

    def holds_up(self, worker: str, task: str) -> bool:
        """Return whether the block keeps a worker from running a task."""
        return worker == self.worker and task in self.tasks

    def describe(self, now: int) -> str:
        took = format_us(max(0, now - self.since_at) // SECOND * SECOND)
        culprit = self.culprit.describe()
        return f"worker {one_line(self.worker)} runs no async jobs: {culprit} has blocked its event loop for {took}"

    @property
    def advice(self) -> str:
        return (
            f"if the call hangs, restart the worker, because no release or timeout can end it; then {BLOCKING_ADVICE}"
        )
