"""Schedules that are added at run time: a call of a task, and when. They live in the store, where any worker fires them.

app.schedules.upsert("tenant-7-report", report.call(7), cron="0 6 * * *", tz="Europe/Oslo")
app.schedules["tenant-7-report"].pause("they asked for it")
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Unpack, cast

from msgspec.structs import replace

from relet.app.base import Subject
from relet.app.new_jobs import checked, named_job
from relet.app.options import CallOptions, check_names
from relet.app.routines import RoutineHandle
from relet.app.task import Call, Producer
from relet.app.timing import WhenOptions, schedule_of
from relet.errors import UsageError
from relet.job.job import NewJob
from relet.job.names import task_name
from relet.job.schedule import Mode, ScheduleKind
from relet.job.schedule import Schedule as Definition
from relet.operations import schedules
from relet.operations.operation import Input, Invocation
from relet.operations.python import Steered, changed, do
from relet.records.schedules import ScheduleStatus

__all__ = ["ScheduleHandle", "ScheduleOptions", "ScheduleStatus", "Schedules"]


class ScheduleOptions(WhenOptions, total=False):
    """When a schedule fires, and what holds a run back. Give `every` or `cron`. Its dependencies must be in the store."""

    max_consecutive_failures: int | None
    """Disable the schedule after this many dead runs in a row. The default, None, means never."""


class ScheduleHandle(RoutineHandle):
    """A handle to one schedule. All methods raise NotFound if it does not exist."""

    kind = ScheduleKind.SCHEDULE

    def __init__(self, app: Steered, name: str, changed: bool | None = None) -> None:
        super().__init__(app, name)
        self.changed = changed
        """True if the `upsert` that returned this handle created or changed the schedule."""

    def status(self) -> ScheduleStatus:
        """Return the schedule's definition and current state."""
        return cast("ScheduleStatus", super().status())

    def delete(self, *, by: str = "") -> None:
        """Delete the schedule; jobs that it has already created still run."""
        super().delete(by=by)


class _Defined(Input):
    """A schedule that a program has defined."""

    name: str
    definition: Definition


def _put(call: Invocation, given: _Defined) -> ScheduleStatus:
    return schedules.written(call, given.definition)


_PUT = replace(schedules.put, run=_put)
"""The same act, with a call of a task instead of the name of one."""


class Schedules(Subject):
    """`app.schedules`: periodic jobs that are added at run time; get one with `app.schedules["name"]`. Those declared in code are
    in `app.routines`."""

    def upsert(self, name: str, call: Call[Any], *, by: str = "", **given: Unpack[ScheduleOptions]) -> ScheduleHandle:
        """Create or replace a schedule: `upsert("report-7", report.call(7), cron="0 6 * * *", tz="Europe/Oslo")`.

        The rule, the call and all options are replaced; the history, and whether it is paused or disabled, are kept. An unchanged
        interval keeps its rhythm. Queue, priority and timeout come from the call (`report.options(queue="slow").call(7)`).

        Raises UsageError and PayloadError for invalid values, and Refused if a routine has this name.
        """
        check_names("app.schedules.upsert()", ScheduleOptions, given)
        checked(cast("Producer", self._app), [call])
        if call.parents or call.task.tx is not None:
            raise UsageError(
                f"Schedule {name!r}: its call can neither come after jobs nor be written in a transaction (tx); what it comes "
                "after, depends_on says. Nothing was changed."
            )
        return self._put(_definition(name, call.task.new_job(bytes(16), call.args, call.kwargs), given), by)

    def upsert_by_name(
        self,
        name: str,
        task: str,
        arguments: Mapping[str, Any],
        *,
        by: str = "",
        options: CallOptions | None = None,
        **given: Unpack[ScheduleOptions],
    ) -> ScheduleHandle:
        """Like `upsert`, by the task's name, with a mapping of keyword arguments; `options` are those of `task.options`.

        The arguments are checked as by `app.enqueue_by_name`.
        """
        check_names("app.schedules.upsert_by_name()", ScheduleOptions, given)
        check_names("app.schedules.upsert_by_name(options=…)", CallOptions, options or {})
        return self._put(self.definition(name, task, arguments, options or {}, given), by)

    def definition(
        self, name: str, task: str, arguments: Mapping[str, Any], options: CallOptions, given: ScheduleOptions
    ) -> Definition:
        """What `upsert_by_name` would put into the store. Raises UsageError and PayloadError."""
        known = self._app.tasks.get(task)
        job = named_job(known, task, arguments, options, lambda: bytes(16), lambda: self._app.settings.hash_key)
        return _definition(name, job, given)

    def __getitem__(self, name: str) -> ScheduleHandle:
        """The handle of a schedule. Reads nothing yet."""
        return ScheduleHandle(self._app, name)

    def list(self) -> list[ScheduleStatus]:
        """All schedules that were added at run time, by name."""
        return do(self._app, schedules.schedules).schedules

    def __iter__(self) -> Iterator[ScheduleHandle]:
        return (ScheduleHandle(self._app, status.name) for status in self.list())

    def _put(self, definition: Definition, by: str) -> ScheduleHandle:
        done = changed(self._app, _PUT, by, name=definition.name, definition=definition)
        return ScheduleHandle(self._app, definition.name, bool(done))


def _definition(name: str, job: NewJob, given: ScheduleOptions) -> Definition:
    name = task_name(name)
    if job.delay_us or job.run_at is not None or job.after:
        raise UsageError(
            f"Schedule {name!r}: its call has a time of its own (delay, at) or comes after jobs (after). Its rule says when: "
            "leave that out. Nothing was changed."
        )
    failures = given.get("max_consecutive_failures")
    return schedule_of(job, name, ScheduleKind.SCHEDULE, Mode.SCHEDULED, given, max_failures=failures)
