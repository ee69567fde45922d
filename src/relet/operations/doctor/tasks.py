"""Check the app's tasks: that they have timeouts, and that they can still run the pending jobs."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby, islice
from operator import itemgetter
from typing import Any

from msgspec.structs import replace

from relet.codec import STORED_UNCHANGED
from relet.errors import PayloadError
from relet.formats.envelope import key_of
from relet.formats.ids import id_text
from relet.formats.textsafe import describe
from relet.job.job import options_of
from relet.job.newer_code import unknown_in_arguments
from relet.job.state import State
from relet.operations.doctor.findings import Findings, note, ok, warning
from relet.operations.matching import internal_jobs
from relet.records.formatting import plural
from relet.store.external_tx.application import ApplicationDatabase
from relet.store.port.rows import JobFilter, JobRow
from relet.store.port.store import Insights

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
_ADVICE_FOR_MISSING_TASK = (
    "nothing, if another service runs these jobs. If you renamed or moved a task, keep its old name: "
    '@app.task(name="…")'
)


def check_waiting(tasks: Mapping[str, Any], insights: Insights) -> Findings:
    """Report pending jobs that the loaded code has no task for, cannot decode, or whose fields it would ignore."""
    ignored: defaultdict[tuple[str, str], list[JobRow]] = defaultdict(list)
    errors = Counter[tuple[str, bool]]()
    unknown_tasks = Counter[str]()
    is_internal = internal_jobs(lambda: insights)
    for state in _PENDING_STATES:
        for job in islice(_iterate_jobs(insights, JobFilter(state=state, limit=PAGE_SIZE)), MAX_JOBS_CHECKED):
            task = tasks.get(job.task)
            is_complete = not key_of(job.args) and options_of(job.options).input is None
            if task is None:
                unknown_tasks[job.task] += not is_internal(job)
                continue
            if is_complete and (error := _argument_error(task, job.args)):
                errors[error, bool(unknown_in_arguments(task._codec, job.args))] += 1
                continue
            for field in set(task._codec.ignored_fields(job.args).values()):
                ignored[job.task, field].append(job._replace(args=""))
    for (error, may_be_newer), count in errors.most_common(MAX_LISTED):
        yield warning(
            "waiting jobs",
            f"{plural(count, 'job')} would fail, because the code has changed: {error}",
            _ADVICE_FOR_UNKNOWN if may_be_newer else _ADVICE_FOR_INVALID,
        )
    yield from _report_ignored_fields(ignored)
    if unknown_tasks.total():
        # This is only a note, because another service may own these tasks.
        names = [f"{task} ({plural(count, 'job')})" for task, count in (+unknown_tasks).most_common()]
        yield note("waiting jobs", f"this code has no task {_list_first(names)}", _ADVICE_FOR_MISSING_TASK)
    elif not errors and not ignored:
        yield ok("waiting jobs", "all checked jobs fit the current code")


def _report_ignored_fields(jobs_by_field: Mapping[tuple[str, str], Sequence[JobRow]]) -> Findings:
    """Yield one finding for each task, which names the ignored fields and the oldest of their jobs."""
    for task, keys in groupby(sorted(jobs_by_field), itemgetter(0)):
        fields = [field for _, field in keys]
        jobs = {job.id: job for field in fields for job in jobs_by_field[task, field]}
        # Without a fingerprint, the keys may be a third party's, which the task has never needed.
        finding = warning if any(options_of(job.options).fingerprint for job in jobs.values()) else note
        yield finding(
            "waiting jobs",
            f"this code would ignore {_list_first(fields)} in {plural(len(jobs), 'job')} of {task}: "
            + _list_first([id_text(job_id) for job_id in sorted(jobs)]),
            "nothing, if the task no longer needs the value. If you renamed a field, keep its old name readable until "
            "these jobs have finished",
        )


def _list_first(names: Sequence[str]) -> str:
    more = f" and {len(names) - MAX_LISTED} more" if len(names) > MAX_LISTED else ""
    return ", ".join(names[:MAX_LISTED]) + more


def _iterate_jobs(insights: Insights, job_filter: JobFilter) -> Iterator[JobRow]:
    while page := insights.jobs(job_filter):
        yield from page
        job_filter = replace(job_filter, before=page[-1].id)


def _argument_error(task: Any, args: str) -> str:
    """Return the reason why the stored arguments do not fit the task, or "" if they fit."""
    try:
        task._codec.decode_args(args)
    except PayloadError as error:
        return str(error).removesuffix(STORED_UNCHANGED).strip()
    except Exception as error:  # noqa: BLE001  a user's own types may raise anything while they are constructed
        return describe(error)
    return ""


def check_timeouts(tasks: Mapping[str, Any]) -> Findings:
    """Report the user's tasks without a timeout, whose runs could occupy a worker slot forever."""
    without_timeout = sorted(
        name
        for name, task in tasks.items()
        if not (task._spec.timeout_us or task._spec.external_timeout_us) and task._spec.flow != "undo"
    )
    if without_timeout:
        names = _list_first(without_timeout)
        yield note(
            "timeouts",
            f"{plural(len(without_timeout), 'task has', 'tasks have')} no timeout: {names}",
            '@app.task(timeout="5m")',
        )


def check_pools(databases: Sequence[ApplicationDatabase], slots: int) -> Findings:
    """Report a connection pool that is too small if all of a worker's slots run atomic tasks."""
    for database in databases:
        if (size := database.pool_size()) is not None and size < slots:
            yield warning(
                "atomic tasks",
                f"a worker runs up to {slots} jobs at once, but the engine's pool has only {plural(size, 'connection')}",
                f"raise pool_size, or set slots to {size}. Until then, atomic tasks wait for a connection",
            )
