"""Check the app's tasks: that they have timeouts, and that they still accept the arguments of pending jobs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any

from msgspec.structs import replace

from relet.errors import PayloadError
from relet.job.codec import STORED_UNCHANGED
from relet.job.envelope import key_of
from relet.job.job import options_of
from relet.job.newer_code import unknown_in_arguments
from relet.job.state import State
from relet.job.textsafe import describe
from relet.operations.doctor.findings import Findings, note, ok, warning
from relet.records.formatting import plural
from relet.store.port.insights import Insights
from relet.store.port.rows import JobFilter, JobRow

MAX_LISTED = 5
MAX_JOBS_CHECKED = 5_000
"""The number of pending jobs per state, newest first, whose arguments are checked against the code."""
PAGE_SIZE = 500
_PENDING_STATES = (State.READY, State.SCHEDULED, State.WAITING)
_ADVICE_FOR_INVALID = (
    "give a new parameter a default; or, when they are dead: relet dead retry --cause … --set NAME=VALUE"
)
_ADVICE_FOR_UNKNOWN = (
    "such jobs wait up to an hour for a worker with newer code. If a deploy is under way, run this check with the new "
    "code. If you removed a parameter, field or value, restore it until these jobs have finished"
)


def check_waiting(tasks: Mapping[str, Any], insights: Insights) -> Findings:
    """Report pending jobs that would fail because their task's signature has changed since they were enqueued."""
    errors = Counter[tuple[str, bool]]()
    for state in _PENDING_STATES:
        for job in islice(_iterate_jobs(insights, JobFilter(state=state, limit=PAGE_SIZE)), MAX_JOBS_CHECKED):
            task = tasks.get(job.task)
            is_complete = not key_of(job.args) and options_of(job.options).input is None
            if task is not None and is_complete and (error := _argument_error(task, job.args)):
                errors[error, bool(unknown_in_arguments(task.codec, job.args))] += 1
    for (error, may_be_newer), count in errors.most_common(MAX_LISTED):
        yield warning(
            "waiting jobs",
            f"{plural(count, 'job')} would fail, because the code has changed: {error}",
            _ADVICE_FOR_UNKNOWN if may_be_newer else _ADVICE_FOR_INVALID,
        )
    if not errors:
        yield ok("waiting jobs", "all checked jobs fit the current code")


def _iterate_jobs(insights: Insights, job_filter: JobFilter) -> Iterator[JobRow]:
    while page := insights.jobs(job_filter):
        yield from page
        job_filter = replace(job_filter, before=page[-1].id)


def _argument_error(task: Any, args: str) -> str:
    """Return the reason why the stored arguments do not fit the task, or "" if they fit."""
    try:
        task.codec.decode_args(args)
    except PayloadError as error:
        return str(error).removesuffix(STORED_UNCHANGED).strip()
    except Exception as error:  # noqa: BLE001  a user's own types may raise anything while they are constructed
        return describe(error)
    return ""


def check_timeouts(tasks: Mapping[str, Any]) -> Findings:
    """Report the user's tasks without a timeout, whose runs could occupy a worker slot forever."""
    without_timeout = sorted(
        name for name, task in tasks.items() if task.spec.timeout_us is None and task.spec.flow != "undo"
    )
    if without_timeout:
        names = ", ".join(without_timeout[:MAX_LISTED]) + (
            f" and {len(without_timeout) - MAX_LISTED} more" if len(without_timeout) > MAX_LISTED else ""
        )
        yield note(
            "timeouts",
            f"{plural(len(without_timeout), 'task has', 'tasks have')} no timeout: {names}",
            '@app.task(timeout="5m")',
        )
