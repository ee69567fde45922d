"""Periodic jobs. `app.routines` holds those that are declared in code, and `app.schedules` those that are added at run
time. Any worker can create the jobs of both.

    @app.routine(every="1m")
    def fetch_data(): ...

    @app.routine(every="5m", depends_on=["fetch-data"], max_consecutive_failures=3)
    def process_data(): ...

    app.routines["process-data"].status()
    app.schedules.upsert("tenant-7-report", report.call(7), cron="0 6 * * *", tz="Europe/Oslo")
    app.schedules["tenant-7-report"].pause("they asked for it")
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Any, TypeVar, Unpack, cast
from uuid import UUID

from msgspec.structs import replace

from relet.app.admin.base import Handle, Handles
from relet.app.at_commit import AtCommit, in_callers_thread
from relet.app.enqueue import EnqueueMixin
from relet.app.handles import HandleApp
from relet.app.new_jobs import build_job_by_name, check_calls
from relet.app.option_mistakes import check_reason
from relet.app.tasks.options import CallOptions, check_option_names
from relet.app.tasks.routine import WhenOptions, build_schedule, with_default_zone
from relet.app.tasks.task import Call, Producer
from relet.errors import UsageError
from relet.formats.moment import iso_date, to_at
from relet.formats.names import task_name
from relet.formats.option_values import convert_options, storable_count
from relet.job.job import NewJob
from relet.operations import schedules
from relet.operations.operation import AnyOperation, Input, Invocation
from relet.operations.python import run_and_count, run_operation
from relet.records.schedules import Backfill, FiringInfo, RoutineStatus, ScheduleStatus
from relet.rules.schedules.schedule import Mode, ScheduleKind
from relet.rules.schedules.schedule import Schedule as Definition
from relet.store.external_tx import rollbacks
from relet.store.external_tx.django import connection_to_commit, find_django_transaction
from relet.store.external_tx.joined_store import acall_joined, call_joined
from relet.store.external_tx.transactions import kind_of
from relet.store.port.page import MAX_PAGE_SIZE
from relet.store.port.rows import ScheduleRow
from relet.store.port.store import Store

__all__ = ["Backfill", "FiringInfo", "RoutineHandle", "RoutineStatus", "Routines", "ScheduleHandle", "Schedules"]


class RoutineHandle(Handle):
    """One periodic task (`@app.routine`), as `app.routines["name"]` returns it.

    A periodic task exists in the database only after a worker with that task in its code has started. Until then, all
    methods of this object raise NotFound.
    """

    kind = ScheduleKind.ROUTINE
    _noun = "Routine"

    def __init__(self, app: HandleApp, name: str) -> None:
        super().__init__(app, name)
        self._operations = schedules.operations_for(self.kind)

    def status(self) -> RoutineStatus:
        """Return the periodic task's definition and current state."""
        return run_operation(self._app, self._operations.show, name=self.name)

    async def astatus(self) -> RoutineStatus:
        """The async version of `status`."""
        return await self._app._threads.run(self.status, "read")

    def why(self) -> list[str]:
        """Explain why the periodic task is not running, or when it will run.

        Returns a list of sentences. The first one gives the main reason.
        """
        return run_operation(self._app, self._operations.why, name=self.name).why

    def history(self, *, before: datetime | None = None, limit: int = 50) -> list[FiringInfo]:
        """Return a page of the times at which this periodic task was due or was triggered manually, newest first.

        For the next page, pass the last due time as `before`.
        """
        limit = max(1, min(limit, MAX_PAGE_SIZE))
        return run_operation(self._app, self._operations.history, name=self.name, before=before, limit=limit).firings

    def upcoming(self, limit: int = 5) -> list[datetime]:
        """Return the next times at which the periodic task's rule is due, in UTC and without jitter.

        For a routine with `cron=`, this works even before a worker has started.
        """
        return run_operation(self._app, self._operations.upcoming, name=self.name, limit=limit).due_times

    def trigger(self, *, force: bool = False, by: str = "", job_id: UUID | None = None) -> UUID:
        """Run the periodic task now, and return the job's id.

        - `force`: run the task even if it is disabled, is already running, or waits for a task that it depends on.
          Without `force`, these cases raise Refused.
        - `job_id`: an id for the new job, which makes the call safe to repeat. The same id never creates a second job.
        """
        triggered_id: UUID = run_operation(
            self._app, self._operations.trigger, by, name=self.name, force=force, job_id=job_id
        ).job_id
        # Remember the new job, so that waiting for it before the commit raises an error instead of hanging.
        # Skip this if the caller chose `job_id`, because a job with that id may already be committed.
        if job_id is None:
            self._app._shared_store.note_written(triggered_id.bytes)
        return triggered_id

    def backfill(
        self,
        start: datetime,
        end: datetime,
        *,
        limit: int = 1_000,
        by: str = "",
        dry_run: bool = False,
        force: bool = False,
    ) -> Backfill:
        """Create the runs that this periodic task missed in a past period.

        - `start`: the start of the period, which is included.
        - `end`: the end of the period, which is not included.
        - `limit`: the most runs to create, 1,000 by default.
        - `dry_run`: if True, only list the scheduled times, and create nothing.
        - `force`: if True, also create runs for times that are older than the history.

        The jobs that a backfill creates run one at a time, unless the periodic task has the option `overlap="allow"`.
        A scheduled time that already has a run in the task's history gets no second one. The history keeps finished
        runs only as long as the setting `keep_finished` says. If an older time may have had a run, the call raises
        Refused.

        Raises UsageError if no scheduled time lies between `start` and `end`, or if `end` is in the future. Raises
        Refused if the periodic task is disabled, or if its queue is closed to new jobs, as after `queue.close()`.
        """
        given = {"name": self.name, "start": start, "end": end, "limit": limit, "dry_run": dry_run, "force": force}
        return run_operation(self._app, self._operations.backfill, by, **given)

    def enable(self, *, by: str = "") -> bool:
        """Enable the periodic task, and reset its count of failures. Returns False if it was already enabled."""
        return self._change(self._operations.enable, by)

    def disable(self, reason: str = "", *, by: str = "") -> None:
        """Disable the periodic task until you call `enable`. Running jobs continue.

        The task then starts neither on schedule nor by a manual trigger.
        """
        self._change(self._operations.disable, by, reason=reason)

    def pause(self, reason: str = "", *, by: str = "") -> None:
        """Pause the scheduled runs until `resume`. Manual triggers still work, and running jobs continue."""
        check_reason("pause", reason, "Give a reason, and end the pause with resume()")
        self._change(self._operations.pause, by, reason=reason)

    def resume(self, *, by: str = "") -> bool:
        """Resume the periodic task from its next scheduled time. Returns False if it was not paused."""
        return self._change(self._operations.resume, by)

    def _change(self, operation: AnyOperation, by: str, **params: str) -> bool:
        change = partial(run_and_count, self._app, operation, by, name=self.name, **params)
        return bool(change_schedule(self._app, self.name, None, change, 1))

    async def atrigger(self, *, force: bool = False, by: str = "", job_id: UUID | None = None) -> UUID:
        """The async version of `trigger`."""
        return await self._app._threads.run(partial(self.trigger, force=force, by=by, job_id=job_id))

    async def aenable(self, *, by: str = "") -> bool:
        """The async version of `enable`."""
        return await in_callers_thread(self._app, partial(self.enable, by=by))

    async def adisable(self, reason: str = "", *, by: str = "") -> None:
        """The async version of `disable`."""
        await in_callers_thread(self._app, partial(self.disable, reason, by=by))

    async def apause(self, reason: str = "", *, by: str = "") -> None:
        """The async version of `pause`."""
        await in_callers_thread(self._app, partial(self.pause, reason, by=by))

    async def aresume(self, *, by: str = "") -> bool:
        """The async version of `resume`."""
        return await in_callers_thread(self._app, partial(self.resume, by=by))

    async def ahistory(self, *, before: datetime | None = None, limit: int = 50) -> list[FiringInfo]:
        """The async version of `history`."""
        return await self._app._threads.run(partial(self.history, before=before, limit=limit), "read")

    async def aupcoming(self, limit: int = 5) -> list[datetime]:
        """The async version of `upcoming`."""
        return await self._app._threads.run(partial(self.upcoming, limit), "read")

    def delete(self, *, by: str = "") -> None:
        """Delete a periodic task that was removed from the code, and cancel its runs that are waiting to start.

        Workers register the periodic tasks (`@app.routine`) of their code in the database. The call therefore raises
        Refused if a running worker still has this one in its code, because that worker would register it again.
        """
        self._change(self._operations.delete, by)


class Routines(Handles[RoutineHandle]):
    """Use `app.routines` to manage the periodic tasks of `@app.routine`. Get one with `app.routines["name"]`."""

    _handle = RoutineHandle

    def list(self) -> list[RoutineStatus]:
        """List all periodic tasks (`@app.routine`) in the store, by name."""
        return run_operation(self._app, schedules.routines).routines


class ScheduleOptions(WhenOptions, total=False):
    """The options of `app.schedules.upsert`.

    Either `every` or `cron` is required. The periodic jobs that `depends_on` names must already exist in the database.
    """

    max_consecutive_failures: int | None
    """Disable the schedule after this many of its jobs in a row have failed permanently.

    The default, None, means never.
    """
    anchor: datetime | str
    """A time in the past from which `every` is counted, such as the last run in another system.

    The first run is then the next one in that rhythm, instead of being due at once. Text must be in ISO 8601.
    """


class ScheduleHandle(RoutineHandle):
    """One periodic job that was added at run time, as `app.schedules["name"]` returns it.

    All methods raise NotFound if the schedule does not exist.
    """

    kind = ScheduleKind.SCHEDULE
    _noun = "Schedule"

    def __init__(self, app: HandleApp, name: str, changed: bool | None = None) -> None:
        super().__init__(app, name)
        self.changed = changed
        """On the result of `app.schedules.upsert`, whether that call created the schedule or changed it.

        False means that an identical schedule already existed.
        """

    def status(self) -> ScheduleStatus:
        """Return the schedule's definition and current state."""
        return cast("ScheduleStatus", super().status())

    async def astatus(self) -> ScheduleStatus:
        """The async version of `status`."""
        return await self._app._threads.run(self.status, "read")

    def delete(self, *, by: str = "", tx: object | None = None) -> None:
        """Delete the schedule, and cancel its runs that have not begun or wait for a retry.

        A running job goes on, and so does a flow that has saved a step. `tx` is as in `app.schedules.upsert`.
        """
        change_schedule(self._app, self.name, tx, self._deletion(by), None)

    async def adelete(self, *, by: str = "", tx: object | None = None) -> None:
        """The async version of `delete`."""
        await achange_schedule(self._app, self.name, tx, self._deletion(by), None)

    def _deletion(self, by: str) -> Callable[[], object]:
        return partial(run_operation, self._app, self._operations.delete, by, name=self.name)


class _DefinitionInput(Input):
    """The name and the complete definition of a schedule to save."""

    name: str
    definition: Definition


def _write_definition(call: Invocation, given: _DefinitionInput) -> ScheduleStatus:
    return schedules.save_schedule(call, given.definition)


_PUT = replace(schedules.put, run=_write_definition)
"""A copy of the operation `schedules.put` that takes a complete definition, instead of a task name and options."""


class Schedules(Handles[ScheduleHandle]):
    """Use `app.schedules` to add and manage periodic jobs at run time, for example one report for each customer.

    Each periodic job that you add this way is called a schedule. Get one by name with `app.schedules["name"]`. For
    periodic jobs that are declared in code, see `app.routines`.
    """

    _handle = ScheduleHandle

    def upsert(
        self, name: str, call: Call[Any], *, by: str = "", tx: object | None = None, **given: Unpack[ScheduleOptions]
    ) -> ScheduleHandle:
        """Create or replace a schedule: `upsert("report-7", report.call(7), cron="0 6 * * *", tz="Europe/Oslo")`.

        If a schedule with this name exists, `upsert` replaces its timing, its task and arguments, and all its options.
        The schedule keeps its history. If you had stopped it with `pause` or `disable`, it stays stopped. The times of
        the next runs stay the same unless you change the interval. `enabled` applies if it differs from the last call's.

        To set the queue, priority or timeout of the scheduled jobs, put them on the call that you pass, as in
        `report.options(queue="slow").call(7)`.

        Pass your connection or session as `tx` to make the change part of its transaction, which must be on the store's
        database. Inside Django's `atomic()`, the change takes effect at the commit, unless you pass `tx=False`.

        Raises UsageError for an invalid option, and PayloadError for arguments that do not fit the task. Raises Refused
        if a periodic task in your code (`@app.routine`) already has this name.
        """
        return change_schedule(self._app, name, tx, *self._upsert(self._definition_of(name, call, given), by))

    async def aupsert(
        self, name: str, call: Call[Any], *, by: str = "", tx: object | None = None, **given: Unpack[ScheduleOptions]
    ) -> ScheduleHandle:
        """The async version of `upsert`."""
        return await achange_schedule(self._app, name, tx, *self._upsert(self._definition_of(name, call, given), by))

    def _definition_of(self, name: str, call: Call[Any], given: ScheduleOptions) -> Definition:
        check_option_names("app.schedules.upsert()", ScheduleOptions, given)
        check_calls(cast("Producer", self._app), [call])
        if call.parents or call.task._tx is not None:
            raise UsageError(
                f"Schedule {name!r}: a scheduled job cannot depend on jobs or be written in a transaction (tx=). It is "
                "enqueued later, each time the schedule is due. Nothing was changed. Remove after() and tx= from the "
                "call. To wait for other routines or schedules, use depends_on. To save the schedule itself in a "
                "transaction, pass tx= to upsert."
            )
        _ = self._app.settings  # Loading the settings gives the task its `max_payload`.
        return self._build(name, call.task._new_job(bytes(16), call.args, call.kwargs), given)

    def upsert_by_name(
        self,
        name: str,
        task: str,
        arguments: Mapping[str, Any],
        *,
        by: str = "",
        options: CallOptions | None = None,
        tx: object | None = None,
        **given: Unpack[ScheduleOptions],
    ) -> ScheduleHandle:
        """Create or replace a schedule as `upsert` does, but without importing its task.

        - `name`: the schedule's name.
        - `task`: the task's name.
        - `arguments`: the task's keyword arguments. They are checked as in `app.enqueue_by_name`.
        - `options`: options for each job, as `task.options` takes them, such as `{"queue": "slow"}`.
        """
        definition = self._definition_by_name(name, task, arguments, options or {}, given)
        return change_schedule(self._app, name, tx, *self._upsert(definition, by))

    async def aupsert_by_name(
        self,
        name: str,
        task: str,
        arguments: Mapping[str, Any],
        *,
        by: str = "",
        options: CallOptions | None = None,
        tx: object | None = None,
        **given: Unpack[ScheduleOptions],
    ) -> ScheduleHandle:
        """The async version of `upsert_by_name`."""
        definition = self._definition_by_name(name, task, arguments, options or {}, given)
        return await achange_schedule(self._app, name, tx, *self._upsert(definition, by))

    def _definition_by_name(
        self, name: str, task: str, arguments: Mapping[str, Any], options: CallOptions, given: ScheduleOptions
    ) -> Definition:
        check_option_names("app.schedules.upsert_by_name()", ScheduleOptions, given)
        check_option_names("app.schedules.upsert_by_name(options=…)", CallOptions, options)
        return self.definition(name, task, arguments, options, given)

    def definition(
        self, name: str, task: str, arguments: Mapping[str, Any], options: CallOptions, given: ScheduleOptions
    ) -> Definition:
        """Return the definition that `upsert_by_name` would store. Raises UsageError and PayloadError."""
        options = convert_options(CallOptions, options, self._app.clock.now)
        local_task = self._app.tasks.get(task)
        settings = self._app.settings
        job = build_job_by_name(
            local_task,
            task,
            arguments,
            options,
            lambda: bytes(16),
            lambda: settings.hash_key,
            settings.max_payload_bytes,
        )
        return self._build(name, job, given)

    def list(self, *, search: str = "", after: str | None = None, limit: int | None = None) -> list[ScheduleStatus]:
        """List the schedules that were added at run time, by name. By default, all of them are listed.

        - `search`: a text that the name must contain. ASCII letters match regardless of case.
        - `after`: the name of the last schedule of the previous page.
        - `limit`: the size of the page, at most 1,000.
        """
        return run_operation(self._app, schedules.schedules, search=search, after=after, limit=limit).schedules

    async def alist(
        self, *, search: str = "", after: str | None = None, limit: int | None = None
    ) -> Sequence[ScheduleStatus]:
        """The async version of `list`."""
        return await self._app._threads.run(partial(self.list, search=search, after=after, limit=limit), "read")

    def _build(self, name: str, job: NewJob, given: ScheduleOptions) -> Definition:
        given = convert_options(ScheduleOptions, given, self._app.clock.now)
        definition = _build_definition(name, job, given)
        return with_default_zone(definition, given, cast("Any", self._app)._default_cron_zone)

    def _upsert(self, definition: Definition, by: str) -> tuple[Callable[[], ScheduleHandle], ScheduleHandle]:
        """Return the change for `change_schedule`, and its expected result."""
        return partial(self._put, definition, by), ScheduleHandle(self._app, definition.name, changed=True)

    def _put(self, definition: Definition, by: str) -> ScheduleHandle:
        done = run_and_count(self._app, _PUT, by, name=definition.name, definition=definition)
        return ScheduleHandle(self._app, definition.name, bool(done))


def _build_definition(name: str, job: NewJob, given: ScheduleOptions) -> Definition:
    name = task_name(name)
    if job.delay_us or job.run_at is not None or job.after:
        raise UsageError(
            f"Schedule {name!r}: its call has its own start time (delay, at) or depends on jobs (after). "
            "Nothing was changed. Leave those options out, because every= or cron= decides when it runs."
        )
    if job.idempotency_key is not None:
        raise UsageError(
            f"Schedule {name!r}: its call has an idempotency_key, which would allow only one run. Nothing was changed. "
            "Leave the option out, because a schedule enqueues each of its runs only once."
        )
    failures = storable_count(given.get("max_consecutive_failures"))
    schedule = build_schedule(job, name, ScheduleKind.SCHEDULE, Mode.SCHEDULED, given, max_failures=failures)
    if (anchor := given.get("anchor")) is None:
        return schedule
    if schedule.rule is None or not schedule.rule.every_us:
        raise UsageError(f"Schedule {name!r}: anchor applies only to every=. Nothing was changed. Leave it out.")
    moment = cast("datetime", iso_date(anchor) if isinstance(anchor, str) else anchor)
    return replace(schedule, rule=replace(schedule.rule, anchor_at=max(1, to_at(moment, name="anchor"))))


# ── Saving and deleting schedules, at once or in the caller's transaction ──


T = TypeVar("T")


def change_schedule(admin_app: HandleApp, name: str, tx: object | None, change: Callable[[], T], expected: T) -> T:
    """Call `change`, which runs an operation on the schedule `name`. If it must wait for a commit, return `expected`."""
    app = cast("EnqueueMixin", admin_app)
    if tx is None and (commit := AtCommit.find(app)) is not None:
        tx = find_django_transaction(lambda: app._transaction_writer.location)
        if app._uses_override_store:
            tx = connection_to_commit()
        elif tx is None:
            commit.run(change)
            return expected
    if (joined := _joined(app, name, tx)) is None:
        return change()
    return call_joined(app._transaction_writer, joined, partial(_through, app, change))


async def achange_schedule(
    admin_app: HandleApp, name: str, tx: object | None, change: Callable[[], T], expected: T
) -> T:
    """The async version of `change_schedule`."""
    app = cast("EnqueueMixin", admin_app)
    if tx is None:
        return await in_callers_thread(app, partial(change_schedule, admin_app, name, None, change, expected))
    if (joined := _joined(app, name, tx)) is None:
        return await app._threads.run(change)
    return await acall_joined(app._transaction_writer, joined, partial(_through, app, change))


def _through(app: EnqueueMixin, change: Callable[[], T], store: Store) -> T:
    with app._shared_store.through(store):
        return change()


def _joined(app: EnqueueMixin, name: str, tx: object | None) -> object | None:
    """Return the transaction in which to write, or None for the app's own connection."""
    if tx is None or tx is False:
        return None
    joined = app._resolve_transaction(tx)
    if app._uses_override_store:
        _restore_on_rollback(app, name, tx)
    return joined


def _restore_on_rollback(app: EnqueueMixin, name: str, tx: object) -> None:
    """In a test, whose store is apart from `tx`, put the schedule back as it is now if `tx` rolls back."""
    shared = app._shared_store
    with shared.use("read") as store:
        before = store.insights.schedule(name)

    def undo() -> None:
        if shared is app._shared_store:  # Otherwise the test has ended.
            with shared.use() as store:
                if before is None:
                    store.delete_schedule(name)
                else:
                    _restore_schedule(store, before)

    if kind_of(tx) == "django":
        rollbacks.when_rolled_back(sys.modules["django.db"].connections[cast("Any", tx).alias], undo)
    elif kind_of(tx).startswith("sqlalchemy"):
        from relet.store.external_tx.sqlalchemy_rollbacks import when_rolled_back

        when_rolled_back(tx, undo)


def _restore_schedule(store: Store, before: ScheduleRow) -> None:
    """Put back a schedule's definition, and undo what a changed `enabled` has done."""
    definition = before.definition
    was_enabled = before.disabled_at is None
    current = store.insights.schedule(definition.name)
    if current is not None and (current.disabled_at is None) != was_enabled:
        store.put_schedule(replace(definition, enabled=was_enabled, is_enabled_given=True), before.changed_by)
    if before.paused_at is None:
        store.resume_schedule(definition.name)
    else:
        store.pause_schedule(definition.name, before.paused_by or "", before.pause_reason or "")
    store.put_schedule(definition, before.changed_by)
    if was_enabled:
        store.enable_schedule(definition.name)
