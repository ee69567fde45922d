"""The definition of a schedule: the job that it creates, its timing and its constraints. This module does no I/O.

A schedule that was disabled after too many failures in a row is retried later. Such a retry is called a trial. The task
is enabled again as soon as one of its runs succeeds. There are trials only for tasks that use the default failure
limit.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from enum import StrEnum
from typing import Literal, get_args

import msgspec
from msgspec.structs import replace

from relet.codec import MAX_INT
from relet.errors import DefinitionError, UsageError
from relet.formats.suggest import nearest
from relet.formats.textsafe import shown
from relet.job.job import Options
from relet.job.stored_texts import AUTOMATIC, FAILED_RUNS_PREFIX
from relet.rules.limits.limits import BLOCK, ROUTINES
from relet.rules.schedules.recurrence import Recurrence
from relet.runtime.clock import MINUTE

Overlap = Literal["skip", "allow", "queue"]
"""What a schedule does when it is due while its previous run is still unfinished.

- "skip": The new run is dropped.
- "allow": The new run starts alongside the previous run.
- "queue": The new run waits for the previous run. While one run is waiting, further runs are dropped.
"""

MAX_REPLICAS = 1_000


class ScheduleKind(StrEnum):
    """The origin of a schedule: declared in code (a routine), or added at run time.

    The two kinds are listed separately.
    """

    ROUTINE = "routine"
    """The schedule is declared in code, together with its function."""
    SCHEDULE = "schedule"
    """The schedule was added to the store at run time."""


class Mode(StrEnum):
    """When a schedule runs its task: at set times, on demand, or continuously."""

    SCHEDULED = "scheduled"
    """Jobs are created by an interval or a cron expression."""
    TRIGGERED = "triggered"
    """Jobs are created only when a user or a program triggers the schedule."""
    CONTINUOUS = "continuous"
    """The task runs all the time: a fixed number of its jobs exist, and each one that finishes is replaced."""


class Schedule(msgspec.Struct, frozen=True, kw_only=True):
    """The definition of a schedule. For its run-time state, see `relet.store.port.rows.ScheduleRow`."""

    name: str
    kind: ScheduleKind
    mode: Mode
    task: str
    args: str = "{}"
    queue: str = "default"
    priority: int = 1
    options: Options = Options()
    """The options of each job that the schedule creates. The job's due time is added to them as `fire`."""
    needs: tuple[str, ...] = ()
    rule: Recurrence | None = None
    """The interval or cron expression that says when the schedule runs. It is set only for `Mode.SCHEDULED`.

    An interval is counted from `rule.anchor_at`. If that is 0, it is counted from the schedule's creation time.
    """
    overlap: Overlap = "skip"
    replicas: int = 1
    """For a continuous schedule, the number of runs to keep going at once."""
    standby: int = 0
    """For a continuous schedule, the number of spare workers that should be able to take over a run."""
    depends_on: tuple[str, ...] = ()
    """The names of the schedules that must succeed again before each new job of this one is created."""
    blocks: tuple[str, ...] = ()
    """The schedules whose runs must never overlap with runs of this one. The exclusion applies in both directions."""
    max_failures: int | None = None
    """The schedule is disabled once this many of its jobs in a row have failed permanently. None means never."""
    recovers: bool = False
    """Whether the schedule is retried automatically after `max_failures` has disabled it. See `next_trial_at`."""
    enabled: bool = True
    """The option `enabled`, or True if it was omitted. An operator may have decided otherwise."""
    is_enabled_given: bool | msgspec.UnsetType = msgspec.UNSET
    """True if `enabled=True` was given rather than omitted. This is not part of the stored definition."""

    def __post_init__(self) -> None:
        if (self.rule is None) == (self.mode is Mode.SCHEDULED):
            raise UsageError(
                f"Schedule {self.name!r} has the mode '{self.mode}', which conflicts with its timing. The mode "
                "'scheduled' needs an interval or a cron expression. The other modes allow neither."
            )
        if self.name in self.depends_on:
            raise UsageError(f"Schedule {self.name!r} cannot depend on itself. Remove it from its own dependencies.")
        if self.name in self.blocks:
            raise UsageError(
                f"Schedule {self.name!r} cannot block itself. Remove its own name from blocks=. Use overlap= to keep "
                "its runs from running at the same time."
            )
        if self.options.unique is not None:
            raise UsageError(
                f"Schedule {self.name!r}: its jobs cannot have a unique key ({self.options.unique!r}). A schedule "
                "already creates only one job each time it is due, and its overlap= option controls concurrent runs. "
                "Remove the key with task.options(unique=False)."
            )
        if self.overlap not in get_args(Overlap):
            raise UsageError(
                f'overlap={shown(self.overlap)} is not one of "skip", "allow", "queue". This option says what happens '
                "if a run is due before the previous one has finished."
            )
        if not 1 <= self.replicas <= MAX_REPLICAS or (self.replicas > 1 and self.mode is not Mode.CONTINUOUS):
            raise UsageError(
                f"Schedule {self.name!r}: replicas={self.replicas} is not valid. This option sets how many copies of "
                f"the task run at once. Use a number from 1 to {MAX_REPLICAS:,}. More than 1 requires continuous=True."
            )
        if self.max_failures is not None and self.max_failures < 1:
            raise UsageError(f"Schedule {self.name!r}: max_consecutive_failures={self.max_failures} must be 1 or more.")
        if self.max_failures is not None and self.max_failures > MAX_INT:
            raise UsageError(
                f"Schedule {self.name!r}: max_consecutive_failures={shown(self.max_failures)} is too large to store. "
                "Use a smaller number."
            )


def check_references(schedules: Mapping[str, Schedule]) -> None:
    """Validate the options `depends_on` and `blocks`, with which a schedule refers to other schedules.

    Raises DefinitionError in these cases:
    - A schedule name is unknown.
    - The dependencies form a cycle.
    - `blocks` forbids two schedules to run together, but one has `continuous=True`. The other would wait forever.
    """
    from graphlib import CycleError, TopologicalSorter  # Imported here because few commands need it.

    for schedule in schedules.values():
        for name in (*schedule.depends_on, *schedule.blocks):
            if name not in schedules:
                suggestion = nearest(name, schedules)
                hint = (
                    f"Did you mean {suggestion!r}?"
                    if suggestion
                    else f"Declared names: {', '.join(sorted(schedules))}."
                )
                raise DefinitionError(
                    f"{schedule.kind} {schedule.name!r} refers to {name!r}, which is not declared as a periodic task. "
                    f"Correct that name in depends_on= or blocks=. {hint}"
                )
        for name in schedule.blocks:
            if Mode.CONTINUOUS in (schedule.mode, schedules[name].mode):
                continuous = name if schedules[name].mode is Mode.CONTINUOUS else schedule.name
                raise DefinitionError(
                    f"The {schedule.kind} {schedule.name!r} cannot list {name!r} in blocks=. That option keeps two "
                    f"periodic tasks from running at the same time. One would wait forever, because {continuous!r} has "
                    f"continuous=True and never finishes. Remove {name!r} from blocks=."
                )
    try:
        TopologicalSorter({name: schedules[name].depends_on for name in schedules}).prepare()
    except CycleError as error:
        cycle = " -> ".join(reversed(error.args[1]))
        raise DefinitionError(
            f"These schedules depend on each other, so none could ever run: {cycle}. Remove one dependency."
        ) from None


def with_keyed_limits(schedules: Mapping[str, Schedule], *, counted: bool) -> dict[str, Schedule]:
    """Return the schedules with concurrency limits added to their job options.

    - If schedule A lists schedule B in its `blocks` option, they get a shared limit of 1, so they never run together.
    - Pass `counted=True` to also apply the app's maximum number of running scheduled jobs. That maximum does not apply
      to tasks that run in an endless loop.
    """
    pairs = {
        (min(first_schedule.name, other), max(first_schedule.name, other))
        for first_schedule in schedules.values()
        for other in first_schedule.blocks
    }
    limited: dict[str, Schedule] = {}
    for name, schedule in schedules.items():
        names = [f"{BLOCK}{first}|{second}" for first, second in sorted(pairs) if name in (first, second)]
        names += [ROUTINES] * (counted and schedule.mode is not Mode.CONTINUOUS)
        extra_limits = tuple((limit, "", 1) for limit in names)
        options = replace(schedule.options, gates=(*schedule.options.gates, *extra_limits))
        limited[name] = replace(schedule, options=options) if extra_limits else schedule
    return limited


# ── Trials of a disabled schedule ──


FIRST_DELAY_US = MINUTE
MAX_DELAY_US = 4 * MINUTE
"""The longest pause after a failed trial. A routine that is due every minute is then tried every five minutes."""


def is_disabled_by_failures(by: str | None, reason: str | None) -> bool:
    """Return whether Relet disabled a schedule automatically, because it failed too many times in a row.

    `by` and `reason` record who disabled the schedule and why. Checking `by` alone is not enough, because an operator's
    user name may also be "relet".
    """
    return by == AUTOMATIC and (reason or "").startswith(FAILED_RUNS_PREFIX)


def next_trial_at(schedule: Schedule, failures: int, ended_at: int, settled_until: int) -> int | None:
    """Return when to retry a schedule that was disabled because its jobs kept failing, or None if it is never due.

    The schedule pauses for one minute after its last run ended (`ended_at`). The pause doubles with each failed trial.
    An interval or cron schedule then waits for its next due time. Due times up to `settled_until` are used up.

    `failures` is the number of failures in a row, including those that disabled the schedule.
    """
    failed_trials = max(0, failures - (schedule.max_failures or 0))
    earliest = ended_at + min(MAX_DELAY_US, FIRST_DELAY_US << min(failed_trials, 6))
    if schedule.rule is not None:
        # A host that does not know the schedule's time zone can only tell when the pause ends.
        with suppress(UsageError):
            return schedule.rule.next_after(max(earliest - 1, settled_until))
    return earliest
