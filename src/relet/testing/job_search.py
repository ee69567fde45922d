"""Find a test's jobs by task and arguments, and list the existing jobs in the messages of failed assertions."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from relet.app.handles import Job
from relet.app.tasks.task import Task
from relet.errors import PayloadError
from relet.job.state import State
from relet.store.port.rows import JobFilter, JobRow
from relet.store.port.store import Store

R_co = TypeVar("R_co", covariant=True)

PAGE_SIZE = 500
MAX_LISTED_JOBS = 10


@dataclass(frozen=True, slots=True)
class Result(Generic[R_co]):
    """The outcome of a finished job, as returned by `Harness.result`."""

    job: Job[R_co]
    state: State
    error: str
    """The last error of a dead job, or the reason why a job was cancelled."""
    failed: int
    """The number of failed runs."""

    @property
    def ok(self) -> bool:
        """Whether the job succeeded."""
        return self.state is State.SUCCEEDED

    @property
    def value(self) -> R_co:
        """The return value of the task's function. Raises JobFailed or JobCancelled if the job did not succeed."""
        return self.job.result(0)


def find_jobs(store: Store, task: Task[..., Any], partial: dict[str, Any]) -> Iterator[JobRow]:
    """Yield the task's jobs that have all the argument values in `partial`, newest first. Jobs in any state match."""
    before: bytes | None = None
    while page := store.insights.jobs(JobFilter(task=task.name, before=before, limit=PAGE_SIZE)):
        yield from (row for row in page if _matches(task, row, partial))
        before = page[-1].id


def _matches(task: Task[..., Any], row: JobRow, partial: dict[str, Any]) -> bool:
    try:
        arguments = task._codec.arguments(row.args)
    except PayloadError:
        return False
    missing = object()
    return all(arguments.get(name, _default(task, name, missing)) == value for name, value in partial.items())


def _default(task: Task[..., Any], name: str, missing: object) -> object:
    parameter = task._codec.signature.parameters.get(name)
    if parameter is None:
        raise TypeError(f"{task.name} has no parameter {name!r}. It has {', '.join(task._codec.signature.parameters)}.")
    return missing if parameter.default is inspect.Parameter.empty else parameter.default


def describe_jobs(store: Store) -> str:
    """Return a list of the newest jobs, one per line, for the message of a failed assertion."""
    rows = store.insights.jobs(JobFilter(limit=MAX_LISTED_JOBS + 1))
    lines = [
        f"  {row.task} {row.args} {row.state}{f': {row.error}' if row.error else ''}" for row in rows[:MAX_LISTED_JOBS]
    ]
    if len(rows) > MAX_LISTED_JOBS:
        lines.append("  …")
    return "\n".join(["Jobs in the store:", *lines]) if lines else "There are no jobs at all."


def call_text(task: Task[..., Any], partial: dict[str, Any]) -> str:
    """Format a task call as Python code, such as `charge(order_id=7)`."""
    return f"{task.name}({', '.join(f'{name}={value!r}' for name, value in partial.items())})"
