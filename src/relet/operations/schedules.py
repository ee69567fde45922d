"""Operations on routines, which are declared in code, and on schedules, which are added at run time."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import datetime
from functools import partial
from typing import Annotated, Any, Literal, cast
from uuid import UUID

import msgspec
from msgspec.structs import replace

from relet.errors import DefinitionError, NotFound, Refused
from relet.formats.ids import as_uuid
from relet.formats.moment import from_at, to_at
from relet.formats.suggest import nearest
from relet.operations import bulk
from relet.operations.not_found import Missing, UnregisteredRoutine
from relet.operations.operation import AnyOperation, Id, Input, Invocation, Name, Note, Operation, PageSize, act, query
from relet.operations.visitor import Role
from relet.records.formatting import parse_point_in_time
from relet.records.record import Record
from relet.records.schedules import Backfill, FiringInfo, RoutineStatus, ScheduleStatus, Triggered, WhySchedule
from relet.records.workers import WorkerAdvice
from relet.rules.schedules.schedule import Schedule, ScheduleKind, check_references
from relet.rules.why.schedule import explain_schedule
from relet.store.metrics.workers import count_standby_workers
from relet.store.port.page import MAX_PAGE_SIZE
from relet.store.port.rows import ScheduleRow
from relet.store.port.store import Store

MAX_BACKFILL_RUNS = 100_000


class NotTriggered(Refused):
    """A manual run was refused because the schedule is disabled, already running, or waiting for a dependency.

    Pass `force` to run it anyway.
    """


class RoutineList(Record, frozen=True):
    """All routines (schedules declared in code), ordered by name."""

    routines: list[RoutineStatus]


class ScheduleList(Record, frozen=True):
    """Schedules that were added at run time, ordered by name."""

    schedules: list[ScheduleStatus]
    next: str | msgspec.UnsetType | None = msgspec.UNSET
    """The `after` of the next page, or null on the last one. It is present only if the request has a `limit`."""


class ListSchedules(Input):
    """A filter and paging for the list of schedules."""

    search: Annotated[str, msgspec.Meta(max_length=255)] = ""
    """List only schedules whose name contains this text. ASCII letters match regardless of case."""
    after: Name | None = None
    """List the schedules whose name sorts after this one, usually the `next` of the previous page."""
    limit: PageSize | None = None
    """The size of the page. By default, all schedules are listed."""


class OneSchedule(Input):
    """The name of one routine or schedule."""

    name: Name


class History(OneSchedule):
    """The name of a routine or schedule, and paging for its history."""

    before: str | None = None
    """List due times before this ISO 8601 time, usually the `next` of the previous page."""
    limit: PageSize = 50


class FiringPage(Record, frozen=True):
    """A page of a schedule's history, newest first. Each entry has a due time and its outcome."""

    firings: list[FiringInfo]
    next: datetime | None


class Upcoming(OneSchedule):
    """The name of a routine or schedule, and the number of due times to list."""

    limit: PageSize = 5


class DueTimes(Record, frozen=True):
    """The next times at which a schedule's rule is due, whether or not the schedule is paused."""

    due_times: list[datetime]


class TriggerOne(OneSchedule):
    """The routine or schedule to run now."""

    force: bool = False
    """Run it even if it is disabled, paused, or waiting for its dependencies."""
    job_id: Id | None = None
    """The id for the new job, by default a generated one.

    Repeating a trigger with the same id creates no second job.
    """


class Hold(OneSchedule):
    """The routine or schedule to pause or disable."""

    reason: Note = ""


class BackfillOne(OneSchedule):
    """The past period for which to create a schedule's missed runs."""

    start: str
    end: str
    limit: Annotated[int, msgspec.Meta(ge=0, le=MAX_BACKFILL_RUNS)] = 500
    dry_run: bool = False
    force: bool | None = None
    """Also create runs for due times that are older than the history, although they may have had one."""


class PutSchedule(OneSchedule):
    """The schedule to add or change: its task, its arguments, and when it runs."""

    task: Name
    args: dict[str, Any] = msgspec.field(default_factory=dict[str, Any])
    every: str | float | None = None
    cron: str | None = None
    tz: str | None = None
    catchup: str | int | None = None
    overlap: Literal["skip", "queue", "allow"] | None = None
    jitter: str | float | None = None
    max_consecutive_failures: int | None = None
    depends_on: list[Name] | None = None
    """The names of the routines or schedules that must succeed first."""
    enabled: bool | None = None
    """Whether the schedule is enabled. Only a changed value applies, and none enables what an operator has disabled."""
    queue: Name | None = None
    """The queue to use instead of the task's default queue."""
    priority: int | str | None = None


@query("routines.list", "/routines")
def routines(call: Invocation, _params: Input) -> RoutineList:
    """List the routines (schedules declared in code) with the results of their recent runs."""
    return RoutineList(
        [routine_status(call.store, row) for row in call.store.insights.schedules(ScheduleKind.ROUTINE.value)]
    )


@query("schedules.list", "/schedules")
def schedules(call: Invocation, params: ListSchedules) -> ScheduleList:
    """List schedules that were added at run time."""
    read_page = partial(call.store.insights.schedule_page, ScheduleKind.SCHEDULE.value, params.search)
    found = [ScheduleStatus.of(row) for row in read_page(params.after or "", params.limit or MAX_PAGE_SIZE)]
    if params.limit is None:
        while found and (rows := read_page(found[-1].name, MAX_PAGE_SIZE)):
            found += map(ScheduleStatus.of, rows)
        return ScheduleList(found)
    has_more = len(found) == params.limit and read_page(found[-1].name, 1)
    return ScheduleList(found, found[-1].name if has_more else None)


@act("schedules.put", "/schedules/{name}", method="PUT")
def put(call: Invocation, params: PutSchedule) -> ScheduleStatus:
    """Add a schedule, or change the schedule with this name."""
    fields = {name: value for name, value in msgspec.structs.asdict(params).items() if value is not None}
    name, task, args = (fields.pop(field) for field in ("name", "task", "args"))
    options = {field: fields.pop(field) for field in ("queue", "priority") if field in fields}
    return save_schedule(call, cast("Any", call.app).schedules.definition(name, task, args, options, fields))


def save_schedule(call: Invocation, definition: Schedule) -> ScheduleStatus:
    """Create or replace a schedule. Raises DefinitionError and Refused."""
    _check_dependencies(call.store, definition)
    return call.change(
        lambda: ScheduleStatus.of(SCHEDULES.row(call, definition.name)),
        lambda: call.store.put_schedule(definition, call.by),
        new=call.store.insights.schedule(definition.name) is None,
    )


def _check_dependencies(store: Store, definition: Schedule) -> None:
    """Raise DefinitionError if the schedule depends on one that does not exist, or if the dependencies form a cycle."""
    if not definition.depends_on:
        return
    reached = {definition.name: definition}
    to_visit = list(definition.depends_on)
    while to_visit:
        name = to_visit.pop(0)
        if name in reached:
            continue
        if row := store.insights.schedule(name):
            reached[name] = row.definition
            to_visit += row.definition.depends_on
        elif name in definition.depends_on:
            suggestion = nearest(name, [definition.name, *(row.definition.name for row in store.insights.schedules())])
            hint = (
                f"Did you mean {suggestion!r}?" if suggestion else "List the routines and schedules to check the name."
            )
            raise DefinitionError(
                f"Schedule {definition.name!r} depends on {name!r}, which is not in the store. Nothing was changed. {hint}"
            )
    check_references(reached)


def routine_status(store: Store, row: ScheduleRow) -> RoutineStatus:
    """Build the status of a routine. For a continuous one, it includes how many spare workers could take over."""
    return RoutineStatus.of(row, standing_by=count_standby_workers(store, row))


def routine_of_function(store: Store, function: str) -> ScheduleRow | None:
    """Return the stored routine whose function or class has this name, if there is exactly one."""
    rows = {row.definition.name: row for row in store.insights.schedules(ScheduleKind.ROUTINE.value)}
    definition = _of_function(function, (row.definition for row in rows.values()))
    return None if definition is None else rows[definition.name]


def _of_function(function: str, routines: Iterable[Schedule]) -> Schedule | None:
    found = [routine for routine in routines if f".{routine.task}".endswith(f".{function}")]
    return found[0] if len(found) == 1 else None


def _declared_routine(call: Invocation, name: str) -> Schedule | None:
    declared = call.app._declared_schedules
    return declared.get(name) or _of_function(name, declared.values())


class ScheduleOperations:
    """The operations that routines and schedules have in common. There is one instance for each of the two kinds."""

    def __init__(self, kind: ScheduleKind) -> None:
        self.kind = kind
        noun = f"{kind.value}s"
        path = f"/{noun}/{{name}}"

        def make_query(action: str, run: Callable[[Invocation, Any], Any], suffix: str = "") -> Operation[Any]:
            return Operation(f"{noun}.{action}", "GET", path + suffix, Role.VIEWER, run)

        def make_action(action: str, run: Callable[[Invocation, Any], Any], **options: Any) -> Operation[Any]:
            return Operation(f"{noun}.{action}", "POST", f"{path}/{action}", Role.OPERATOR, run, **options)

        self.show: Operation[RoutineStatus] = make_query("show", self._show)
        self.delete: Operation[RoutineStatus] = Operation(
            f"{noun}.delete", "DELETE", path, Role.OPERATOR, self._delete, can_rehearse=True
        )
        self.why: Operation[WhySchedule] = make_query("why", self._why, "/why")
        self.history: Operation[FiringPage] = make_query("history", self._history, "/history")
        self.upcoming: Operation[DueTimes] = make_query("upcoming", self._upcoming, "/upcoming")
        self.trigger: Operation[Triggered] = make_action("trigger", self._trigger, repeatable=True)
        self.pause: Operation[RoutineStatus] = make_action("pause", self._pause)
        self.resume: Operation[RoutineStatus] = make_action("resume", self._resume)
        self.enable: Operation[RoutineStatus] = make_action("enable", self._enable)
        self.disable: Operation[RoutineStatus] = make_action("disable", self._disable)
        self.backfill: Operation[Backfill] = make_action("backfill", self._backfill)

    @property
    def all(self) -> tuple[AnyOperation, ...]:
        return tuple(cast("AnyOperation", value) for value in vars(self).values() if isinstance(value, Operation))

    def row(self, call: Invocation, name: str) -> ScheduleRow:
        """Return the row of the routine or schedule with this name. A routine is also found by its function's name.

        Raises NotFound, with a suggested name if one is similar.
        """
        insights = call.store.insights
        kind = self.kind.value
        row = insights.schedule(name)
        if row is None and self.kind is ScheduleKind.ROUTINE:
            row = routine_of_function(call.store, name)
            if row is None and (declared := _declared_routine(call, name)):
                raise UnregisteredRoutine(declared.name)
        if row is None:
            raise Missing(kind, name, (other.definition.name for other in insights.schedules(kind)))
        if row.definition.kind is not self.kind:
            raise NotFound(
                f"{name!r} is a {row.definition.kind}, not a {kind}. Routines are declared in code, and schedules are "
                f"added at run time. Nothing was changed. Use the commands or API calls for {row.definition.kind}s."
            )
        return row

    def _show(self, call: Invocation, params: OneSchedule) -> RoutineStatus:
        """Show one routine or schedule with the results of its recent runs."""
        row = self.row(call, params.name)
        return routine_status(call.store, row) if self.kind is ScheduleKind.ROUTINE else ScheduleStatus.of(row)

    def _why(self, call: Invocation, params: OneSchedule) -> WhySchedule:
        """Explain why a routine or schedule is not running, or when it will run."""
        row = self.row(call, params.name)
        name = row.definition.name
        situation = call.store.insights.why_schedule(name)
        if situation is None:
            raise NotFound(f"The routine or schedule {name} was deleted a moment ago.")
        kind = WorkerAdvice(call.store.insights, call.loaded_tasks).kind_for(row.definition.task)
        situation = replace(situation, worker_kind=kind, store=call.app.settings.whole_url)
        return WhySchedule(name, row.state, explain_schedule(situation))

    def _history(self, call: Invocation, params: History) -> FiringPage:
        """List the past due times of a routine or schedule, with their outcomes."""
        name = self.row(call, params.name).definition.name
        before = None if params.before is None else _parse_time(call, params.before, "before")
        firings = [FiringInfo.of(row) for row in call.store.insights.firings(name, before, params.limit)]
        return FiringPage(firings, firings[-1].due_at if len(firings) == params.limit else None)

    def _upcoming(self, call: Invocation, params: Upcoming) -> DueTimes:
        """List the next due times of a routine or schedule."""
        try:
            rule = self.row(call, params.name).definition.rule
        except UnregisteredRoutine:
            # A cron rule can be checked before a worker has stored it. An interval starts only then.
            declared = _declared_routine(call, params.name)
            if declared is None or (rule := declared.rule) is None or not rule.cron:
                raise
        due_times: list[datetime] = []
        at = call.store.now()
        while rule is not None and len(due_times) < params.limit and (at := rule.next_after(at)) is not None:
            due_times.append(from_at(at))
        return DueTimes(due_times)

    def _trigger(self, call: Invocation, params: TriggerOne) -> Triggered:
        """Run a routine or schedule now. If it may not run, the error gives the reason."""
        name = self.row(call, params.name).definition.name
        job_id = call.job_id if params.job_id is None else as_uuid(params.job_id).bytes
        result = call.store.trigger_schedule(name, call.by, job_id, force=params.force)
        if result.job_id is None:
            kind = self.kind.value.capitalize()
            raise NotTriggered(f"{kind} {name!r} was not triggered: {result.refusal}. Nothing was enqueued.")
        call.audit.done = 1
        return Triggered(name, UUID(bytes=result.job_id))

    def _pause(self, call: Invocation, params: Hold) -> RoutineStatus:
        """Pause a routine or schedule, so that no scheduled runs start until it is resumed.

        Manual triggers still work.
        """
        return self._change(call, params, lambda store, name: store.pause_schedule(name, call.by, params.reason))

    def _resume(self, call: Invocation, params: OneSchedule) -> RoutineStatus:
        """Resume a paused routine or schedule."""
        return self._change(call, params, lambda store, name: store.resume_schedule(name))

    def _enable(self, call: Invocation, params: OneSchedule) -> RoutineStatus:
        """Enable a routine or schedule, and reset its failure count."""
        return self._change(call, params, lambda store, name: store.enable_schedule(name))

    def _disable(self, call: Invocation, params: Hold) -> RoutineStatus:
        """Disable a routine or schedule, so that it does not run until it is enabled again.

        Unlike a pause, this also blocks manual triggers.
        """
        return self._change(call, params, lambda store, name: store.disable_schedule(name, call.by, params.reason))

    def _change(self, call: Invocation, params: OneSchedule, change: Callable[[Store, str], bool]) -> RoutineStatus:
        name = self.row(call, params.name).definition.name
        return call.change_existing(lambda: self._show(call, params), lambda: change(call.store, name))

    def _delete(self, call: Invocation, params: OneSchedule) -> RoutineStatus:
        """Delete a routine or schedule with its history, and cancel its runs that have not begun or wait for a retry.

        If it is declared in code, it is created again when a worker next starts.
        """
        # Repeating the deletion of a renamed routine must not delete its successor, which has the same function.
        if (name := self.row(call, params.name).definition.name) != params.name:
            raise Missing(self.kind.value, params.name, [name])
        return call.remove(lambda: self._show(call, params), lambda: call.store.delete_schedule(name, call.by))

    def _backfill(self, call: Invocation, params: BackfillOne) -> Backfill:
        """Create the runs that a schedule missed in a past period. With `dry_run`, only list their due times."""
        start_at = _parse_time(call, params.start, "start")
        end_at = _parse_time(call, params.end, "end")
        name = self.row(call, params.name).definition.name
        result = Backfill((), (), 0, from_at(start_at), name)
        keep_us = (
            None if params.force else call.store.longest_retention().finished_us or call.app.settings.keep_finished_us
        )
        begun = call.app.clock.steady()
        with bulk.counting(call) as count:
            while result.next_at is not None and (left := params.limit - len(result.due_times)) > 0:
                if call.time_limit_us is not None and call.app.clock.steady() > begun + call.time_limit_us:
                    break
                at = to_at(result.next_at, name="next")
                store = call.store
                if params.dry_run:
                    result += store.preview_backfill(name, at, end_at, left, keep_us)
                else:
                    more = store.backfill_schedule(name, at, end_at, call.by, call.app.ids.jobs, left, keep_us)
                    result += more
                    count(len(more.fired))
                call.yield_connection()
        return result


def _parse_time(call: Invocation, text: str, name: str) -> int:
    return to_at(parse_point_in_time(text, call.store.now(), name=name, future=False), name=name)


ROUTINES = ScheduleOperations(ScheduleKind.ROUTINE)
SCHEDULES = ScheduleOperations(ScheduleKind.SCHEDULE)
OPERATIONS = (*ROUTINES.all, *SCHEDULES.all)


def operations_for(kind: ScheduleKind) -> ScheduleOperations:
    return ROUTINES if kind is ScheduleKind.ROUTINE else SCHEDULES
