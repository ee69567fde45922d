"""Operations that show the overall status, the caller's identity, and the app's tasks."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast

from relet.codec import schema_of
from relet.formats.moment import from_at
from relet.formats.redact import redact_signature
from relet.job.state import State
from relet.operations.operation import Input, Invocation, query
from relet.operations.problems.find import describe_problem, find_problems
from relet.operations.problems.snapshot import read_snapshot
from relet.records.breakers import BreakerStatus
from relet.records.queues import CAP
from relet.records.record import Record
from relet.records.status import ScheduleCounts, Status, TaskInfo, Who
from relet.rules.monitoring.alerts import DEFAULT_ALERT_AFTER_US
from relet.settings.sources import project_dir
from relet.store.port.store import Store


@query("status.show", "/status", shared=True)
def show(call: Invocation, _params: Input) -> Status:
    """Show job counts by state, the queues, the workers, and problems that need attention."""
    project = project_dir(Path.cwd()) if call.visitor.via == "cli" else None
    settings = call.app.settings
    return read_status(call.store, settings.url, call.loaded_tasks, project, settings.alert_after_us)


def read_status(
    store: Store,
    url: str = "",
    declared: Mapping[str, Any] | None = None,
    project: Path | None = None,
    alert_after_us: int = DEFAULT_ALERT_AFTER_US,
) -> Status:
    """Read the overall status with a few bounded queries. With the store's `url`, its nodes are checked too."""
    snapshot = read_snapshot(store, url, declared=declared, project=project, alert_after_us=alert_after_us)
    counts = store.insights.counts(CAP)
    # A flow can have an undo job, which sits in the state `waiting` until it is needed.
    # To leave those jobs out of the total, add up the per-queue counts, which exclude them.
    counts[State.WAITING] = min(CAP, sum(queue.waiting for queue in snapshot.queues))
    return Status(
        url=store.url,
        now=from_at(snapshot.now),
        counts={state.value: counts.get(state, 0) for state in State},
        queues=snapshot.queues,
        workers=snapshot.workers,
        breakers=[BreakerStatus.of(row, snapshot.now) for row in snapshot.open_breakers],
        schedules=ScheduleCounts(*store.insights.schedule_counts()),
        problems=[describe_problem(problem) for problem in find_problems(snapshot)],
    )


@query("status.whoami", "/whoami")
def whoami(call: Invocation, _params: Input) -> Who:
    """Show the caller's name, role and scopes."""
    visitor = call.visitor
    return Who(visitor.name, visitor.role.word, list(visitor.scopes))


class TaskList(Record, frozen=True):
    """Tasks, ordered by name."""

    tasks: list[TaskInfo]


@query("tasks.list", "/tasks")
def tasks(call: Invocation, _params: Input) -> TaskList:
    """List the tasks that this server's app declares. Workers of other apps may have more tasks."""
    declared = sorted(call.app.tasks.values(), key=lambda task: task.name)
    return TaskList([_task_info(task) for task in declared])


def _without_text_defaults(schema: Any) -> Any:
    """Remove the string defaults of fields from a JSON Schema, because they may be secrets from the environment."""
    if isinstance(schema, list):
        return [_without_text_defaults(item) for item in cast("list[Any]", schema)]
    if not isinstance(schema, dict):
        return schema
    return {
        key: _without_text_defaults(value)
        for key, value in cast("dict[str, Any]", schema).items()
        if not (key == "default" and isinstance(value, str))
    }


def _task_info(task: Any) -> TaskInfo:
    args, result = (_without_text_defaults(schema_of(hint)) for hint in task._codec.types)
    return TaskInfo(
        task.name,
        task._spec.queue,
        redact_signature(task._codec.signature),
        task._spec.executor == "remote",
        args,
        result,
    )
