"""The line of an order key."""

from __future__ import annotations

from relet.job.state import State
from relet.records.jobs import JobInfo
from relet.records.record import Record
from relet.store.port.order import LineRow


class LineInfo(Record, frozen=True):
    """The jobs of one order key that have yet to finish."""

    key: str
    head: JobInfo
    """The one job of them that may run."""
    waiting: int
    """How many wait behind it, counted up to 10,000."""
    blocked: bool
    """The head is dead: nothing runs until it is retried, skipped or released."""

    @classmethod
    def of(cls, row: LineRow) -> LineInfo:
        """The record of a row."""
        return cls(row.key, JobInfo.of(row.head), row.waiting, row.head.state is State.DEAD)
