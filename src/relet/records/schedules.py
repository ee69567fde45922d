"""Records for the status, history and backfills of routines, and of schedules that were added at run time."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Self
from uuid import UUID

from msgspec import field

from relet.formats.hidden_argument import visible_arguments
from relet.formats.moment import from_at, from_at_or_none
from relet.records.record import Data, Record, RedactedText, decode_object
from relet.store.port.rows import FiringRow, ScheduleRow
from relet.store.port.values import BackfillPreview, BackfillResult


class RoutineStatus(Record, frozen=True):
    """The status of one periodic task that is declared in code with `@app.routine`."""

    name: str
    mode: str
    """How the task runs: "scheduled" (at set times), "triggered" (on request) or "continuous" (in an endless loop)."""
    task: str
    rule: str
    """A readable description of when the periodic task runs. Empty if it runs only when triggered."""
    state: str
    """The state: running, queued (a run is waiting to start), unreadable (written by a newer version of Relet),
    disabled, paused, dormant (no worker of its queue declares it), waiting (for its dependencies), or idle.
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
    """The ids of the periodic task's jobs that are waiting for a worker, for free capacity, or for their next attempt.
    """
    blocks: tuple[str, ...]
    """The names of the periodic tasks that must not run at the same time as this one, from this task's `blocks` option.

    Another task can also exclude this one through its own `blocks` option. Such a task is not listed here.
    """
    waits_for: tuple[str, ...]
    """The other periodic tasks that must succeed before this one runs again.

    These are the tasks in its option `depends_on` that have not succeeded since it last created a job.
    """
    due_since: datetime | None
    """The time at which the next run became due, if that run is still waiting for the tasks in `depends_on`."""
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
    """For a task that runs in an endless loop (`continuous=True`), how many copies of the loop should run at once."""
    standby: int = 0
    """For a task that runs in an endless loop (`continuous=True`), how many spare workers should be ready to take over.
    """
    standing_by: int | None = None
    """For a task that runs in an endless loop, the number of spare workers that could take over if its worker fails.

    None if the task does not request spare workers with the option `standby`.
    """
    catchup: str | int | None = None
    """What happens to scheduled runs that were missed while no worker was running.

    "latest" runs only the most recent one, and "skip" runs none. A number n runs the most recent n. None if the task
    does not run at set times.
    """
    overlap: str = "skip"
    """What happens if a run is due while the previous run has not finished.

    "skip" drops the new run. "queue" starts it after the previous run. "allow" lets both run at once.
    """
    next_trial_at: datetime | None = None
    """When Relet will give this task another try, if repeated failures have disabled it.

    A scheduled task runs at that time. A task that runs only on request accepts requests again. There is no such try if
    you have set `max_consecutive_failures` yourself.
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
    """The status of a schedule, which is a periodic task that was added at run time instead of declared in code."""

    queue: str
    args: Data
    """The arguments that the schedule passes to its task, as JSON values."""
    changed_by: RedactedText
    """The user who last changed the schedule's definition."""
    changed_at: datetime

    @classmethod
    def of(cls, row: ScheduleRow, **more: Any) -> Self:
        """Build the record from a store row."""
        return super().of(row, **more, args=decode_object(visible_arguments(row.definition.args)))


class FiringInfo(Record, frozen=True):
    """One entry in a periodic task's history: a time at which the task was due, and what happened then."""

    due_at: datetime
    job_id: UUID | None
    """The id of the job that was created for this run. None if the run was skipped, and `cause` then gives the reason.
    """
    cause: RedactedText
    """Why this entry exists: "due" for a regular run, the user's name for a manual run, or the reason for a skip."""
    fired_at: datetime
    ended_at: datetime | None
    outcome: str | None
    """The final state of the job: succeeded, dead or cancelled."""

    @classmethod
    def of(cls, row: FiringRow) -> FiringInfo:
        """Build the record from a store row."""
        return cls._from(row)


class Backfill(Record, frozen=True):
    """The result of a backfill, which creates jobs for the past runs that a periodic task has missed.

    After a dry run, the record describes the jobs that a real backfill would create.
    """

    jobs: tuple[UUID, ...]
    """The ids of the new jobs, in the order of their due times. Empty for a dry run."""
    due_times: tuple[datetime, ...]
    """The past due times for which the backfill created a job, or would create one in a dry run."""
    had: int
    """The number of scheduled times in the period that needed no backfill, because they already had a run."""
    next_at: datetime | None = field(name="next")
    """The start time for the next backfill, if this one reached its maximum number of runs. Otherwise None."""
    name: str = ""

    def __add__(self, more: BackfillResult | BackfillPreview) -> Backfill:
        """Combine the results of a backfill that runs in several parts. `more` is the result of the next part."""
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
    """The result of starting a periodic task manually. It holds the periodic task's name, and the id of the new job."""

    name: str
    job_id: UUID


class WhySchedule(Record, frozen=True):
    """An explanation of why a periodic task is not running, or when it will run."""

    name: str
    state: str
    why: list[RedactedText]
    """The explanation as a list of sentences, with the main reason first."""
