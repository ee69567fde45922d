"""A dead letter, how many there are, and why: causes, and those that are muted."""

from __future__ import annotations

from datetime import datetime
from uuid import UUID

from msgspec import field

from relet.job.cause import Cause, CauseHistory
from relet.job.moment import from_at, from_at_or_none
from relet.records.record import Record, data_of
from relet.records.shown import Data, Said
from relet.store.port.rows import DeadRow, MutedRow


class DeadJob(Record, frozen=True):
    """One dead letter, with everything needed to judge it."""

    id: UUID
    task: str
    queue: str
    args: Data
    reason: str
    """attempts, permanent, rejected, poison or deadline."""
    error: Said
    stack: Said
    claims: int
    attempts: int = field(name="failed_attempts")
    crashes: int
    failed_at: datetime
    resolved: bool
    resolved_at: datetime | None
    resolved_by: Said | None
    notes: Said | None

    @classmethod
    def of(cls, row: DeadRow) -> DeadJob:
        """The record of a row."""
        return cls._from(row, id=UUID(bytes=row.job_id), args=data_of(row.args), claims=row.epoch, attempts=row.attempt)


class DeadStats(Record, frozen=True):
    """How many dead letters a queue has, and how many of them are resolved."""

    queue: str
    total: int
    resolved: int
    open: int = 0

    @classmethod
    def of(cls, row: tuple[str, int, int]) -> DeadStats:
        """The record of a row."""
        return cls(*row, row[1] - row[2])


class CauseInfo(Record, frozen=True):
    """Dead letters with the same cause: the same task, and the same first line of the error, apart from ids and other values."""

    key: str
    task: str
    line: Said
    """The first line of the error, without quoted parts, ids and numbers."""
    jobs: int
    newest: UUID
    """The id of the newest one."""
    first_at: datetime
    last_at: datetime
    first_seen_at: datetime | None = None
    """When it was first seen, counting dead letters that have been dealt with."""
    returned_at: datetime | None = None
    """When it came back after all its dead letters had been resolved, retried or deleted."""
    note: Said = ""
    noted_by: Said = ""
    trend: tuple[int, ...] = ()
    """How many of them failed in each of the last 24 hours, the oldest first."""

    @classmethod
    def of(cls, cause: Cause, history: CauseHistory | None = None) -> CauseInfo:
        """The record of a cause."""
        known = history or CauseHistory(cause.key, cause.first_at, cause.last_at)
        times = from_at(cause.first_at), from_at(cause.last_at)
        past = from_at(known.first_at), from_at_or_none(known.returned_at), known.note, known.noted_by
        return cls(cause.key, cause.task, cause.line, len(cause.jobs), UUID(bytes=cause.jobs[0]), *times, *past)


class MutedCause(Record, frozen=True):
    """A muted cause: its dead letters are resolved as they come."""

    key: str
    task: str
    line: Said
    jobs: int
    """How many dead letters the mute has resolved."""
    last_at: datetime | None
    """When the last of them failed."""
    notes: Said
    muted_by: Said
    muted_at: datetime

    @classmethod
    def of(cls, row: MutedRow) -> MutedCause:
        """The record of a row."""
        return cls._from(row, key=row.cause)
