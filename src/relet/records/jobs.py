"""Records for jobs and their attempts, logs, usage and dependencies.

This module also has the records for batches, for groups of jobs that run in order, and for the results of actions.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from decimal import Decimal
from uuid import UUID

from msgspec import field

from relet.formats.envelope import NEED
from relet.formats.hidden_argument import visible_arguments
from relet.formats.moment import from_at, from_at_or_none
from relet.job.requirements import is_internal
from relet.job.state import State
from relet.job.steps import FOREVER_US, PUBLISHED_NAME
from relet.records.record import (
    Amount,
    Data,
    Record,
    RedactedText,
    Tags,
    Value,
    WholeValue,
    decode_object,
    decode_string_list,
    decode_value,
)
from relet.runtime.clock import SECOND
from relet.store.port.flows import ValueRow
from relet.store.port.rows import AttemptRow, BatchRow, EdgeRow, JobRow, LineRow
from relet.store.port.values import JobUsage, LogLine


class JobInfo(Record, frozen=True):
    """A snapshot of one job."""

    id: UUID
    task: str
    queue: str
    priority: int
    state: State
    args: Data
    """The arguments by parameter name, as JSON values."""
    tags: Tags
    """The tags that the job was enqueued with."""
    created_at: datetime
    run_at: datetime | None
    """The time at which the job is due, if it is scheduled."""
    started_at: datetime | None
    ended_at: datetime | None
    claims: int
    """The number of times that a worker has picked up the job.

    The database also uses this number as a fencing token: it rejects writes from a run with a lower number.
    """
    attempts: int = field(name="failed_attempts")
    """The number of runs that have failed."""
    crashes: int
    """The number of times that the job has crashed the process that ran it."""
    releases: int
    """The number of times that the job was requeued unfinished, for example because its worker shut down."""
    worker: str | None
    """The worker that is running the job, or that finished it."""
    progress: float | None = field(name="percent")
    """The percentage that the job last reported with `ctx.progress`."""
    message: RedactedText | None
    """The message that the job last reported with `ctx.progress`."""
    error: RedactedText | None
    cancel_asked: RedactedText | None
    """The reason for a cancellation, while the running job has been asked to stop but has not stopped yet."""
    needs: list[str] = field(default_factory=list[str])
    """The capabilities, such as a GPU, that a worker must offer to run the job. They come from the option `requires`.
    """
    suspicions: int = 0
    """The number of times that a worker died while it was running this job. A high number suggests that the job is the
    cause. It is at least 2 after the job was abandoned while it blocked the event loop.
    """
    result: Value = None
    """The return value as JSON. `Job.result()` decodes it into the task's return type."""
    order: RedactedText | None = None
    """The key from the job's `order` option, if any. Jobs with the same key run one at a time, in order."""
    encrypted_with: str | None = None
    """The fingerprint (a short id) of the encryption key that the job's arguments are encrypted with."""
    external_id: RedactedText | None = None
    """The id that another task library has given the job, such as a Celery task id."""

    @classmethod
    def of(cls, row: JobRow) -> JobInfo:
        """Build the record from a store row."""
        options = decode_object(row.options)
        needs = decode_string_list(row.needs)
        return cls._from(
            row,
            args=decode_object(visible_arguments(row.args)),
            tags=options.get("tags", {}),
            run_at=None if _waits_without_timeout(row) else from_at_or_none(row.run_at),
            claims=row.epoch,
            attempts=row.attempt,
            progress=row.percent,
            needs=[need for need in needs if not need.startswith(NEED) and not is_internal(need)],
            encrypted_with=next((need.removeprefix(NEED) for need in needs if need.startswith(NEED)), None),
            result=decode_value(row.result),
            order=options.get("order"),
            external_id=options.get("external_id"),
        )


class ValueInfo(Record, frozen=True):
    """A value that a flow has published, or the checkpoint of a job or a step."""

    kind: str
    """Either "published" or "checkpoint"."""
    name: RedactedText
    """The name of a published value, or of the step that has saved a checkpoint. Empty for a job's own checkpoint."""
    value: Value
    saved_at: datetime

    @classmethod
    def of(cls, row: ValueRow) -> ValueInfo:
        """Build the record from a store row."""
        kind, name = ("published", row.key) if row.name == PUBLISHED_NAME else ("checkpoint", row.step or "")
        return cls._from(row, kind=kind, name=name, value=decode_value(row.value))


class StreamPart(Record, frozen=True):
    """The text that a job, or one of its steps, has passed to `ctx.stream`."""

    name: RedactedText
    """The name of the part, as in the events of `job.stream()`."""
    text: WholeValue
    cut: bool
    """Whether the part has reached `max_payload`, so that the rest of its text is missing."""


class BondInfo(Record, frozen=True):
    """One dependency between jobs, as listed in `job.parents` or `job.children`.

    If job B waits for job A, then A is the parent and B is the child. B's `job.parents` has a record that describes A,
    and A's `job.children` has one that describes B. A parent can also be a whole batch.
    """

    id: UUID
    """The id of the job or batch at the other end of the dependency."""
    name: RedactedText | None
    """The task name or batch label at the other end of the dependency, or None if that job or batch was deleted."""
    is_batch: bool = field(name="batch")
    """Whether the other end of the dependency is a batch instead of a job."""
    state: str | None
    """The state of the job or batch at the other end of the dependency. A batch is open, succeeded or failed."""
    on_failure: str
    """What happens to the waiting job if the job that it depends on does not succeed.

    "skip" cancels the waiting job, and "run" runs it anyway. "hold" keeps it waiting until the failed job is retried.
    """
    outcome: str | None
    """How the parent (the job or batch that is waited for) ended, or None while the child still waits for it.

    Unlike `state`, this field describes the parent even in the entries of `job.children`.
    """

    @classmethod
    def of(cls, row: EdgeRow, *, parent: bool) -> BondInfo:
        """Build the record from a dependency's row. It describes the parent if `parent` is true, or else the child."""
        on_failure = "hold" if row.hold else "skip" if row.need == "success" else "run"
        other = row.parent_id if parent else row.child_id
        return cls(UUID(bytes=other), row.name, row.is_batch, row.state, on_failure, row.outcome)


class AttemptInfo(Record, frozen=True):
    """One finished run of a job.

    `outcome` says how the run ended, for example "success", "failure" or "timeout". It is "snooze" if the job was
    postponed without counting as a failure, and "lost" if its worker died or stopped sending heartbeats.
    """

    claim: int
    """Which run of the job this is: 1 the first time that a worker picked the job up, then 2, and so on."""
    worker: str | None
    started_at: datetime
    ended_at: datetime
    outcome: str
    error: RedactedText
    stack: RedactedText
    """The traceback of the error."""
    seconds: float = 0.0
    """The time from when a worker picked up the job to the end of the run, or 0 if the clock was set back meanwhile."""
    wait_seconds: float | None = None
    """How long the job was ready before a worker picked it up. Null if that was not recorded."""

    @property
    def took(self) -> timedelta:
        """The time from when a worker picked up the job to the end of the run, or zero if the clock was set back."""
        return max(self.ended_at - self.started_at, timedelta())

    @classmethod
    def of(cls, row: AttemptRow) -> AttemptInfo:
        """Build the record from a store row."""
        waited = None if row.waited_us is None else row.waited_us / SECOND
        return cls._from(row, claim=row.epoch, seconds=row.took_us / SECOND, wait_seconds=waited)


class LogEntry(Record, frozen=True):
    """One log line that a running job wrote."""

    claim: int
    """Which run of the job this is: 1 the first time that a worker picked the job up, then 2, and so on."""
    n: int
    """The line's number within its run, starting at 0."""
    at: datetime
    level: str
    message: RedactedText
    fields: Data
    """The extra keyword arguments that were passed to `ctx.log`."""

    @classmethod
    def of(cls, row: LogLine) -> LogEntry:
        """Build the record from a stored log line."""
        return cls(row.epoch, row.n, from_at(row.at), row.level, row.message, decode_object(row.fields))


class UsageEntry(Record, frozen=True):
    """One amount of cost or usage, such as money or tokens, that a run of a job reported."""

    claim: int
    """Which run of the job this is: 1 the first time that a worker picked the job up, then 2, and so on."""
    kind: str
    amount: Amount
    unit: str
    details: Data

    @classmethod
    def of(cls, row: JobUsage) -> UsageEntry:
        """Build the record from a store row."""
        return cls(row.epoch, row.kind, Decimal(row.amount), row.unit, decode_object(row.details))


class BatchInfo(Record, frozen=True):
    """The progress of a batch, which is a group of jobs that were enqueued together."""

    id: UUID
    label: RedactedText
    total: int
    """The number of jobs in the batch, which is the sum of `open`, `succeeded`, `dead` and `cancelled`."""
    open: int
    """The number of jobs that have not finished."""
    succeeded: int
    dead: int
    cancelled: int
    created_at: datetime
    ended_at: datetime | None
    """The time at which the batch's last job finished. It does not change if a job is retried afterwards."""
    percent: float = 0.0
    """The percentage of the batch's jobs that have finished."""

    @property
    def failed(self) -> int:
        """The number of jobs that are dead or were cancelled."""
        return self.dead + self.cancelled

    @classmethod
    def of(cls, row: BatchRow) -> BatchInfo:
        """Build the record from a store row."""
        percent = 100.0 * (row.total - row.open) / row.total if row.total else 100.0
        return cls._from(row, percent=percent)


class EnqueuedJob(Record, frozen=True):
    """The result of enqueuing a job.

    `relet enqueue --json` prints this record. With `--wait`, the command waits for the job to finish, and prints a full
    Job record instead.
    """

    id: UUID
    task: str
    created: bool
    """False if a job with the same unique key already existed. In that case, `id` is the id of that job."""


class EnqueuedFile(Record, frozen=True):
    """The result of `relet enqueue TASK --file FILE`."""

    task: str
    rows: int
    created: int
    """The number of new jobs. The file's other rows were skipped, because a job with their unique key already existed.
    """


class Change(Record, frozen=True):
    """The result of an action for one job or other object."""

    id: str
    done: bool
    did: str
    """What the action did, such as "cancelled". Empty if it did nothing.

    For a running job that has not stopped yet, the value is "asked to cancel".
    """
    state: str | None
    """The state of the job or other object before the requested change, such as "ready"."""
    why: RedactedText
    """Why the requested change, such as a cancellation, was not made. Empty if it was made."""


class JobChange(Change, frozen=True):
    """The result of an action on one job."""

    effects: tuple[str, ...]
    """Sentences on what the action does besides that change, such as cancelling dependent jobs."""


class Cancellation(JobChange, frozen=True):
    """The result of cancelling one job."""

    flows_to_undo: int = 0
    """The number of flows whose finished steps this can undo."""
    also_cancelled: int = 0
    """With `keep_steps`, the number of other jobs that were cancelled, because they belong to the same flows."""


class Retried(JobChange, frozen=True):
    """The result of retrying one dead job."""

    still_cancelled: int
    """The number of jobs that depend on the retried job, and stay cancelled."""


class WhyJob(Record, frozen=True):
    """An explanation of why a job is not running, or how it finished, as `relet jobs why` prints it."""

    id: UUID
    state: State
    why: list[RedactedText]
    """The explanation as a list of sentences, with the main reason first."""


def _waits_without_timeout(row: JobRow) -> bool:
    """Return whether the job is a flow that waits for an event without a timeout.

    Such a job is recognized by its start time, which is stored as a hundred years in the future.
    """
    return row.epoch > 0 and 0.99 < ((row.run_at or 0) - row.created_at) / FOREVER_US < 1.2


class LineInfo(Record, frozen=True):
    """A line: the unfinished jobs that run one at a time, because the task option `order` gives them the same key."""

    key: RedactedText
    head: JobInfo
    """The first of the jobs that share this `order` key, and the only one of them that may run now."""
    waiting: int
    """How many more jobs with this order key are waiting for their turn. Counting stops at 10,000."""
    blocked: bool
    """Whether this group of ordered jobs is stuck because its first job has failed permanently. The later jobs wait
    until an operator retries or skips that job, or lets them go ahead of it.
    """

    @classmethod
    def of(cls, row: LineRow) -> LineInfo:
        """Build the record from a store row."""
        return cls(row.key, JobInfo.of(row.head), row.waiting, row.head.state is State.DEAD)
