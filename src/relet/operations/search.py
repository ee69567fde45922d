"""Jobs by a text in their arguments or errors. Nothing is indexed for that, so a search goes back for a second at most."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Any, cast
from uuid import UUID

import msgspec
from msgspec.structs import replace

from relet.clock import SECOND
from relet.errors import UsageError
from relet.job.ids import id_or_none
from relet.job.moment import from_at_or_none
from relet.job.redact import Redactor
from relet.operations.choice import JobQuery, filter_of
from relet.operations.operation import Call, Id, query
from relet.records.jobs import JobInfo
from relet.records.record import Record
from relet.records.shown import compact, shown
from relet.store.port.page import id_behind
from relet.store.port.rows import JobFilter, JobRow
from relet.store.port.store import Store

AT_MOST_US = SECOND
WINDOW = 1_000
ENOUGH = 50

_REDACTOR = Redactor()

Said = Annotated[str, msgspec.Meta(min_length=3, max_length=255)]


class SearchJobs(JobQuery, kw_only=True):
    """What to find, and among which jobs."""

    text: Annotated[str, msgspec.Meta(min_length=2, max_length=200)] | None = None
    """Part of the task, the arguments or an error, as they are shown; not case-sensitive."""
    args: Annotated[list[Said], msgspec.Meta(max_length=10)] = msgspec.field(default_factory=list[str])
    """What arguments are, as they are shown, by the way to them: `user.id=42`. Either these or a text are given, or both."""
    before: Id | None = None
    """Go on from here: the `next` of the answer before."""


class SearchPage(Record, frozen=True):
    """What was found, the newest first."""

    jobs: list[JobInfo]
    looked_at: int
    """How many jobs were looked at."""
    back_to: datetime | None
    """Jobs enqueued since then were looked at."""
    next: UUID | None
    """Where to go on; null: all jobs were looked at."""


@query("jobs.search", "/jobs/search")
def search(call: Call, given: SearchJobs) -> SearchPage:
    """Find jobs by a text in their task, arguments or errors, the newest first, for a second at most."""
    ways = [_way(said) for said in given.args]
    text = given.text or max((value for _, value in ways), key=len, default="")
    if not text:
        raise UsageError("There is nothing to look for. Give text=, or args= like user.id=42.")
    wanted, until = filter_of(call.store, given), call.app.clock.steady() + AT_MOST_US
    before, back_to, looked_at = id_or_none(given.before), None, 0
    found: list[JobInfo] = []
    while len(found) < ENOUGH:
        window = call.store.insights.search(text, before, WINDOW)
        hashed = set(call.store.find_encrypted(given.args, before, WINDOW))
        ids = sorted({*window.ids, *hashed}, reverse=True)
        rows = (row for job_id in ids for row in _wanted(call.store, wanted, job_id))
        those = (JobInfo.of(row) for row in rows if given.text is None or _shows(call.store, row, given.text))
        found += [job for job in those if not ways or job.id.bytes in hashed or _has(job, ways)]
        before, back_to, looked_at = window.last, window.last_at or back_to, looked_at + window.looked_at
        past = wanted.created_after is not None and back_to is not None and back_to < wanted.created_after
        if before is None or past or call.app.clock.steady() > until:
            break
    return SearchPage(
        jobs=found,
        looked_at=looked_at,
        back_to=from_at_or_none(back_to),
        next=None if before is None else UUID(bytes=before),
    )


def _way(said: str) -> tuple[list[str], str]:
    """`user.id=42`, in parts. Raises UsageError."""
    way, _, value = said.partition("=")
    if not (way and value):
        raise UsageError(f"args: {said!r} does not say what an argument is. Write it like user.id=42.")
    return way.split("."), value


def _has(job: JobInfo, ways: list[tuple[list[str], str]]) -> bool:
    """Whether these arguments are shown of it."""
    args = shown(job)["args"]
    return all(_is(args, *way) for way in ways)


def _is(args: Any, way: list[str], value: str) -> bool:
    """Whether this is what stands there."""
    for step in way:
        if not isinstance(args, dict) or step not in args:
            return False
        args = cast("dict[str, Any]", args)[step]
    return compact(args) == value


def _wanted(store: Store, wanted: JobFilter, job_id: bytes) -> list[JobRow]:
    """This job, if it is among those that are wanted."""
    return store.insights.jobs(replace(wanted, before=id_behind(job_id), least=job_id, limit=1))


def _shows(store: Store, row: JobRow, text: str) -> bool:
    """Whether the text is in what is shown of it. What is hidden is not found either: it could be guessed letter by letter."""
    part = text.lower()
    if part in row.task.lower() or part in _REDACTOR.json(row.args).lower():
        return True
    errors = [row.error or "", *(attempt.error for attempt in store.insights.attempts(row.id))]
    return any(part in _REDACTOR.text(error).lower() for error in errors)
