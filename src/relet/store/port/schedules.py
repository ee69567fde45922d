"""Store methods for schedules, including routines (scheduled tasks declared in code).

The rules for all store methods are in `store.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Protocol

from relet.rules.schedules.schedule import Schedule
from relet.store.port.values import (
    BackfillPreview,
    BackfillResult,
    DeclareResult,
    FiringRound,
    Passes,
    RenamedRuns,
    SurplusRun,
    TriggerAnswer,
)


class SchedulePort(Protocol):
    """Store methods for schedules, which create jobs at due times, when triggered, or continuously.

    Methods that change a schedule by name return False if it does not exist.
    """

    def declare_schedules(self, schedules: Sequence[Schedule], by: str) -> DeclareResult:
        """Store the schedules declared in code.

        If a name is already used by a schedule of another kind (for example one added at run time), that declaration is
        skipped and reported in the result.
        """
        ...

    def put_schedule(self, schedule: Schedule, by: str) -> bool:
        """Create or change a schedule. An existing one keeps its run history, and stays paused or disabled if it was.

        Returns False if nothing changed. Raises Refused if the name belongs to a schedule of another kind, for example
        one declared in code.
        """
        ...

    def delete_schedule(self, schedule: str) -> bool:
        """Delete a schedule but keep its jobs. Returns False if it does not exist.

        Raises Refused if the schedule is a routine that a live worker declares.
        """
        ...

    def pause_schedule(self, schedule: str, by: str, reason: str) -> bool:
        """Stop a schedule from creating jobs until it is resumed. Users can still trigger it manually."""
        ...

    def resume_schedule(self, schedule: str) -> bool:
        """Resume a schedule at its next due time, skipping the due times it missed.

        Returns False if it was not paused.
        """
        ...

    def disable_schedule(self, schedule: str, by: str, reason: str) -> bool:
        """Stop a schedule from creating jobs until it is enabled. Triggering it manually then requires `force`."""
        ...

    def enable_schedule(self, schedule: str) -> bool:
        """Enable a schedule from its next due time on, and reset its failure count.

        Returns False if it was not disabled.
        """
        ...

    def next_firing(self) -> int | None:
        """Return when the schedules must next be checked for jobs to create, or None if not until something changes."""
        ...

    def correct_schedules(self, after: str, limit: int) -> str | None:
        """Recompute when schedules are next due, in case the rules of a time zone have changed.

        One call handles `limit` schedules in name order, starting after the name `after`. Returns the `after` for the
        next call, or None if no schedules are left.
        """
        ...

    def correct_retries(self, limit: int) -> int:
        """Correct the due times of job retries that were scheduled while the system clock was wrongly ahead.

        Handles up to `limit` retries, and returns their number.
        """
        ...

    def next_admission(self) -> int | None:
        """Return the next time at which a job that is held back by a named `Limit` may start, or None.

        Such a job is waiting either for the rate limit to allow it, or for a pause to end.
        """
        ...

    def next_start(self) -> int | None:
        """Return the earliest time at which a delay, a rate limit or a pause that holds back a job ends, if any.

        This reads all scheduled jobs, so it is meant for the test harness and for summaries.
        """
        ...

    def fire_due(
        self, ids: Callable[[int], list[bytes]], limit: int, skip: Collection[str] = (), *, derive_ids: bool = True
    ) -> FiringRound:
        """Create the jobs of up to `limit` due schedules, exactly once per due time.

        A job's id follows from the store, the schedule and the due time, unless `derive_ids` is false. `ids` generates
        the other job ids. Dormant routines and the schedules named in `skip` are skipped.
        """
        ...

    def trigger_schedule(self, schedule: str, by: str, job_id: bytes, *, force: bool = False) -> TriggerAnswer:
        """Create a run of a schedule now with this job id, or return the reason why it may not run now.

        With `force`, the run is created even if the schedule is disabled, is still running or has unmet dependencies. A
        continuous schedule can never be triggered. Repeating the call does not create a second run. Raises NotFound for
        an unknown schedule, and Refused if the queue is closed.
        """
        ...

    def record_passes(self, passes: Sequence[Passes]) -> None:
        """Record that tasks with `continuous=True` have completed more iterations.

        Such a task runs as one long job that calls the task's function again and again. Each successful call counts as
        a success of the task's schedule, and resets the job's failure counters. Jobs whose run has ended in the
        meantime are skipped.
        """
        ...

    def trim_schedules(self, grace_us: int) -> list[SurplusRun]:
        """Cancel the endlessly looping jobs (`continuous=True`) that their schedules no longer need, and return them.

        A job is no longer needed if its schedule was disabled, paused, deleted or redefined, is dormant, or now asks
        for fewer copies.
        """
        ...

    def rename_waiting_runs(self, limit: int) -> RenamedRuns:
        """Give up to `limit` waiting runs their routine's new task name, if the live workers know only that name."""
        ...

    def backfill_schedule(
        self, schedule: str, start_at: int, end_at: int, by: str, ids: Callable[[int], list[bytes]], limit: int = 1_000
    ) -> BackfillResult:
        """Create the missing runs of a schedule for its due times from `start_at` up to but excluding `end_at`.

        At most `limit` runs are created. They obey the schedule's overlap setting but ignore its dependencies.
        Repeating the call does not create duplicates. Raises NotFound for an unknown schedule, UsageError if it has no
        due times or `end_at` is in the future, and Refused if it is disabled or its queue is closed.
        """
        ...

    def preview_backfill(self, schedule: str, start_at: int, end_at: int, limit: int = 1_000) -> BackfillPreview:
        """Return the due times that `backfill_schedule` would create runs for now.

        Raises the same errors as that method, except for a closed queue.
        """
        ...
