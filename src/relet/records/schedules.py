"""Records for routines (schedules declared in code) and schedules added at run time: their status, their history, and
backfills.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any, Self
from uuid import UUID

from msgspec import field

from relet.job.moment import from_at, from_at_or_none
from relet.records.output import Data, RedactedText
from relet.records.record import Record, decode_object
from relet.store.port.rows import FiringRow, ScheduleRow
from relet.store.port.values import BackfillPreview, BackfillResult


class RoutineStatus(Record, frozen=True):
    """A snapshot of the status of one routine, which is a task that is scheduled in code."""

    name: str
    mode: str
    """The way in which the routine runs: "scheduled" (at set times), "triggered" (on request) or "continuous" (in an
    endless loop).
    """
    task: str
    rule: str
    """A readable description of when the periodic task runs. Empty if it runs only when triggered."""
    state: str
    """The state: running, queued (a run is waiting to start), unreadable (written by a newer version of Relet),
    disabled, paused, waiting (for its dependencies), or idle.
    """
    enabled: bool
    disable_reason: RedactedText | None
    disabled_by: RedactedText | None
    paused: bool
    pause_reason: RedactedText | None
    paused_by: RedactedText | None
    running: tuple[UUID, ...]
    """The ids of the periodic task's running jobs."""
    queued: tuple[UUID, ...]
    """The ids of the routine's jobs that are waiting for a worker, for free capacity, or for their next attempt."""
    blocks: tuple[str, ...]
    """The names of the routines that must not run at the same time as this one, from its `blocks` option.

    Routines that name this one in their own `blocks` are not included.
    """
    waits_for: tuple[str, ...]
    """The dependencies (other routines or schedules) that have not succeeded since this routine last created a job."""
    due_since: datetime | None
    """The time since which the periodic task has been due, but waiting for the tasks that it depends on."""
    next_due_at: datetime | None
    consecutive_failures: int
    successes: int
    last_run_at: datetime | None
    """The time at which the periodic task last created a job."""
    last_end_at: datetime | None
    last_success_at: datetime | None
    last_failure_at: datetime | None
    last_error: RedactedText | None
    replicas: int = 1
    """The number of jobs that should run in parallel for a continuous (endlessly looping) routine."""
    standby: int = 0
    """The number of spare workers that should be available to take over a continuous (endlessly looping) routine."""
    standing_by: int | None = None
    """The number of workers that could take over this routine if its worker fails, or None if it requires no spare
    workers.
    """
    catchup: str | int | None = None
    """The policy for runs that were missed while no worker was running: "latest" (run only the last), "skip", or the
    number of them to run.

    None if the routine does not run at set times.
    """
    overlap: str = "skip"
    """The policy if the routine is due while its previous run is unfinished: "skip" the new run, "allow" both, or
    "queue" the new run.
    """
    next_trial_at: datetime | None = None
    """The time at which a periodic task tries again after repeated failures have disabled it.

    This applies only with the default failure limit. A task without a schedule accepts manual triggers from then on.
    """

    @classmethod
    def of(cls, row: ScheduleRow, **more: Any) -> Self:
        """Build the record from a store row. `more` supplies additional fields, such as those of a subclass."""
        definition = row.definition
        return cls._from(
            row,
            definition,
            **more,
            mode=definition.mode.value,
            enabled=row.disabled_at is None,
            paused=row.paused_at is not None,
            running=tuple(UUID(bytes=job_id) for job_id in row.running),
            queued=tuple(UUID(bytes=job_id) for job_id in row.queued),
            waits_for=row.unmet,
            due_since=from_at_or_none(row.progress.pending_at),
            next_due_at=from_at_or_none(row.due_at),
            next_trial_at=from_at_or_none(row.trial_at),
            consecutive_failures=row.failures,
            last_run_at=from_at_or_none(row.fired_at),
            last_end_at=from_at_or_none(row.ended_at),
            last_success_at=from_at_or_none(row.success_at),
            last_failure_at=from_at_or_none(row.failure_at),
            last_error=row.error,
            catchup=None if definition.rule is None else definition.rule.catchup,
        )


class ScheduleStatus(RoutineStatus, frozen=True, kw_only=True):
    """A snapshot of the status of a schedule that was added at run time."""

    queue: str
    args: Data
    """The arguments that the schedule passes to its task, as JSON values."""
    changed_by: RedactedText
    """The user who last changed the schedule's definition."""
    changed_at: datetime

    @classmethod
    def of(cls, row: ScheduleRow, **more: Any) -> Self:
        """Build the record from a store row."""
        return super().of(row, **more, args=decode_object(row.definition.args))


class FiringInfo(Record, frozen=True):
    """One entry in the history of a routine or schedule: a time at which it was due, and the outcome."""

    due_at: datetime
    job_id: UUID | None
    """The id of the job that was created, or None if the due time was skipped. `cause` then gives the reason."""
    cause: RedactedText
    """The reason for this history entry: "due" for a regular run, the user's name for a manual run, or else why the run
    was skipped.
    """
    fired_at: datetime
    ended_at: datetime | None
    outcome: str | None
    """The final state of the job: succeeded, dead or cancelled."""

    @classmethod
    def of(cls, row: FiringRow) -> FiringInfo:
        """Build the record from a store row."""
        return cls._from(row)


class Backfill(Record, frozen=True):
    """The runs that a backfill created for a schedule's past due times, or would create in a dry run."""

    jobs: tuple[UUID, ...]
    """The ids of the new jobs, in the order of their due times. Empty for a dry run."""
    due_times: tuple[datetime, ...]
    """The past due times for which the backfill created a job, or would create one in a dry run."""
    had: int
    """The number of due times in the period that were not backfilled because they already had a run."""
    next_at: datetime | None = field(name="next")
    """The time to continue from, if the backfill reached its limit before the end of the period."""
    name: str = ""

    def __add__(self, more: BackfillResult | BackfillPreview) -> Backfill:
        """Combine this result with `more`, the result of the request that continued the same backfill."""
        fired = more.fired if isinstance(more, BackfillResult) else ()
        due = more.due_times if isinstance(more, BackfillPreview) else [firing.due_at for firing in fired]
        return Backfill(
            self.jobs + tuple(UUID(bytes=firing.job_id) for firing in fired),
            self.due_times + tuple(map(from_at, due)),
            self.had + more.had,
            from_at_or_none(more.next_at),
            self.name,
        )


class Triggered(Record, frozen=True):
    """The result of starting a routine or schedule manually: its name, and the id of the new job."""

    name: str
    job_id: UUID


class WhySchedule(Record, frozen=True):
    """An explanation of why a routine or schedule is not running, or when it will run, as sentences with the main
    reason first.
    """

    name: str
    state: str
    why: list[RedactedText]
