"""The definition of a schedule: the job that it creates, its timing and its constraints. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Literal, get_args

import msgspec
from msgspec.structs import replace

from relet.errors import DefinitionError, UsageError
from relet.job.job import Options
from relet.job.limits import BLOCK, ROUTINES
from relet.job.recurrence import Recurrence
from relet.job.suggest import nearest
from relet.job.textsafe import shown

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
    """The trigger that creates a schedule's jobs."""

    SCHEDULED = "scheduled"
    """Jobs are created by an interval or a cron expression."""
    TRIGGERED = "triggered"
    """Jobs are created only when a user or a program triggers the schedule."""
    CONTINUOUS = "continuous"
    """A fixed number of runs is kept going. When one finishes, the next is created."""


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
    """The options of each job that the schedule creates.

    When a job is created, its own due time is added to these options as `Options.fire`.
    """
    needs: tuple[str, ...] = ()
    rule: Recurrence | None = None
    """The interval or cron expression that says when the schedule runs. It is set only for `Mode.SCHEDULED`.

    An interval is counted from `rule.anchor_at`. If that is 0, it is counted from the schedule's creation time.
    """
    overlap: Overlap = "skip"
    replicas: int = 1
    """For a continuous (always-running) schedule, the number of runs to keep going at once."""
    standby: int = 0
    """For a continuous (always-running) schedule, the number of spare workers that should be able to take
    over a run.
    """
    depends_on: tuple[str, ...] = ()
    """The names of the schedules that this schedule depends on.

    This schedule creates its next job only when each of them has had a successful run since this schedule's previous
    job.
    """
    blocks: tuple[str, ...] = ()
    """The schedules whose runs must never overlap with runs of this one. The exclusion applies in both directions."""
    max_failures: int | None = None
    """The schedule is disabled once this many of its jobs in a row have failed permanently. None means never."""
    recovers: bool = False
    """Whether the schedule is retried automatically after it was disabled for too many failures in a row.

    See `max_failures` and `relet.job.trials`.
    """
    enabled: bool = True
    """Whether the schedule is enabled when it is created. Operators can enable or disable it afterwards."""

    def __post_init__(self) -> None:
        if (self.rule is None) == (self.mode is Mode.SCHEDULED):
            raise UsageError(
                f"Schedule {self.name!r} has the mode {self.mode}, which does not fit its timing. The mode scheduled "
                "requires an interval or a cron expression, and the other modes must not have one."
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
                f"Schedule {self.name!r}: replicas={self.replicas} is not valid. Use 1 to {MAX_REPLICAS:,} for a task "
                "that runs in an endless loop (continuous=True), and 1 for any other."
            )
        if self.max_failures is not None and self.max_failures < 1:
            raise UsageError(f"Schedule {self.name!r}: max_consecutive_failures={self.max_failures} must be 1 or more.")


def check_references(schedules: Mapping[str, Schedule]) -> None:
    """Check that the schedules named in each schedule's `depends_on` and `blocks` options make sense.

    Raises DefinitionError for an unknown name or a dependency cycle. It is also raised if `blocks`, which keeps two
    schedules from running together, involves an always-running schedule. The other schedule could then never run.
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
                    f"{schedule.kind} {schedule.name!r} cannot list {name!r} in blocks=, which keeps two periodic "
                    f"tasks from running at the same time. {continuous!r} has continuous=True and so runs all the "
                    f"time, which means that the other task could never start. Remove {name!r} from blocks=."
                )
    try:
        TopologicalSorter({name: schedules[name].depends_on for name in schedules}).prepare()
    except CycleError as error:
        cycle = " -> ".join(reversed(error.args[1]))
        raise DefinitionError(
            f"These schedules depend on each other, so none could ever run: {cycle}. Remove one dependency."
        ) from None


def with_keyed_limits(schedules: Mapping[str, Schedule], *, counted: bool) -> dict[str, Schedule]:
    """Return the schedules with the concurrency limits that their jobs need.

    Two schedules that must never run together (the option `blocks`) get a shared limit of one job at a time. If
    `counted` is true, each schedule also gets the overall limit on how many scheduled tasks run at once. Always-running
    schedules are exempt from that overall limit.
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
