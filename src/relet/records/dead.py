"""Records for dead letters (permanently failed jobs): the jobs, their counts, and their grouping by cause."""

from __future__ import annotations

from datetime import datetime
from uuid import UUID

from msgspec import field

from relet.formats.hidden_argument import visible_arguments
from relet.formats.moment import from_at, from_at_or_none
from relet.records.record import Data, Record, RedactedText, decode_object
from relet.rules.monitoring.cause import Cause, CauseHistory
from relet.store.port.rows import DeadRow, MutedRow


class DeadJob(Record, frozen=True):
    """A dead letter: a job that has failed permanently, with its arguments and its last error."""

    id: UUID
    task: str
    queue: str
    args: Data
    reason: str
    """Why the job failed permanently.

    The reasons are "attempts" (none were left), "permanent" (the error is not retried), "rejected", "poison" (the job
    kept crashing workers), "deadline", "held" (for a flow) and "interrupted" (it was cut short, and has `at_most_once`).
    """
    error: RedactedText
    stack: RedactedText
    """The traceback of the error."""
    claims: int
    """The number of times that a worker has picked up the job."""
    attempts: int = field(name="failed_attempts")
    crashes: int
    """The number of times that the job has crashed the process that ran it."""
    failed_at: datetime
    resolved: bool
    resolved_at: datetime | None
    resolved_by: RedactedText | None
    notes: RedactedText | None
    error_kind: str = ""
    """The class name of the last error, such as "TimeoutError", or "" if it is not known."""
    hold_cause: RedactedText | None = None
    """If the job is a held flow, why Relet has stopped it."""
    remedy: RedactedText | None = None
    """If the job is a held flow, what to change before you retry it."""

    @classmethod
    def of(cls, row: DeadRow) -> DeadJob:
        """Build the record from a store row."""
        return cls._from(
            row,
            id=UUID(bytes=row.job_id),
            args=decode_object(visible_arguments(row.args)),
            claims=row.epoch,
            attempts=row.attempt,
        )


class DeadStats(Record, frozen=True):
    """The number of dead letters in a queue, and how many of them are resolved."""

    queue: str
    total: int
    resolved: int
    open: int = 0
    """The number of dead letters that are not resolved."""

    @classmethod
    def of(cls, row: tuple[str, int, int]) -> DeadStats:
        """Build the record from a (queue, total, resolved) row."""
        return cls(*row, row[1] - row[2])


class CauseInfo(Record, frozen=True):
    """A group of dead letters (permanently failed jobs) that have the same task and a similar error.

    Errors are similar if their first lines are equal, apart from ids and other values.
    """

    key: str
    """The id of this group, which methods such as `app.dead.mute` take as `cause`."""
    task: str
    line: RedactedText
    """The first line of the error, without quoted parts, ids and numbers."""
    jobs: int
    newest: UUID
    """The job id of the newest dead letter in this group of similar failures."""
    first_at: datetime
    last_at: datetime
    first_seen_at: datetime | None = None
    """When a job first failed permanently with this error. The time is kept even after that job is resolved or gone."""
    returned_at: datetime | None = None
    """When this error came back after all jobs that had failed with it were resolved, retried or deleted."""
    note: RedactedText = ""
    noted_by: RedactedText = ""
    trend: tuple[int, ...] = ()
    """The number of jobs that failed permanently with this error in each of the last 24 hours, oldest hour first."""
    message: RedactedText = ""
    """The first line of the newest error in this group of similar failures."""
    is_mixed: bool = False
    """Whether the first lines of the errors differ. If so, `line` describes the group, and `message` is an example."""

    @classmethod
    def of(cls, cause: Cause, history: CauseHistory | None = None) -> CauseInfo:
        """Build the record from a group of similar failures and the group's stored history, if any."""
        known = history or CauseHistory(cause.key, cause.first_at, cause.last_at)
        times = from_at(cause.first_at), from_at(cause.last_at)
        past = from_at(known.first_at), from_at_or_none(known.returned_at), known.note, known.noted_by
        return cls(
            cause.key,
            cause.task,
            cause.line,
            len(cause.jobs),
            UUID(bytes=cause.jobs[0]),
            *times,
            *past,
            message=cause.message,
            is_mixed=cause.is_mixed,
        )


class MutedCause(Record, frozen=True):
    """An error that an operator has muted for one task, because it is already known.

    When another job of that task fails permanently with this error, Relet marks the failure as resolved automatically.
    """

    key: str
    task: str
    line: RedactedText
    jobs: int
    """The number of dead letters that were resolved automatically because an operator silenced this error."""
    last_at: datetime | None
    """The time at which this silenced error last caused a dead letter. Failures before the silencing do not count."""
    notes: RedactedText
    muted_by: RedactedText
    muted_at: datetime

    @classmethod
    def of(cls, row: MutedRow) -> MutedCause:
        """Build the record from a store row."""
        return cls._from(row, key=row.cause)
