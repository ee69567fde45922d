"""Jobs by a text in their arguments or errors. Nothing is indexed for that, so a search goes back for a second at most."""

from __future__ import annotations

from datetime import datetime
from uuid import UUID

from msgspec.structs import replace

from relet.errors import UsageError
from relet.job.ids import id_or_none
from relet.job.moment import from_at_or_none
from relet.operations.matching import JobQuery, matcher_of
from relet.operations.operation import Id, Invocation, query
from relet.records.jobs import JobInfo
from relet.records.record import Record
from relet.runtime.clock import SECOND
from relet.store.port.page import id_behind
from relet.store.port.rows import JobFilter, JobRow
from relet.store.port.store import Store

AT_MOST_US = SECOND
WINDOW = 1_000
ENOUGH = 50


class SearchJobs(JobQuery, kw_only=True):
    """What to find, and among which jobs: `text` or `args` is given, or both."""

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
def search(call: Invocation, given: SearchJobs) -> SearchPage:
    """Find jobs by a text in their task, arguments or errors, the newest first, for a second at most."""
    matcher = matcher_of(lambda: call.store, given)
    text = given.text or max((said.partition("=")[2] for said in given.args or ()), key=len, default="")
    if not text:
        raise UsageError("There is nothing to look for. Give text=, or args= like user.id=42.")
    wanted, until = matcher.wanted, call.app.clock.steady() + AT_MOST_US
    before, back_to, looked_at = id_or_none(given.before), None, 0
    found: list[JobInfo] = []
    while len(found) < ENOUGH:
        window = call.store.insights.search(text, before, WINDOW)
        hashed = set(call.store.find_encrypted(given.args or (), before, WINDOW))
        ids = sorted({*window.ids, *hashed}, reverse=True)
        rows = (row for job_id in ids for row in _wanted(call.store, wanted, job_id))
        found += map(JobInfo.of, filter(matcher.fits, rows))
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


def _wanted(store: Store, wanted: JobFilter, job_id: bytes) -> list[JobRow]:
    """This job, if it is among those that are wanted."""
    return store.insights.jobs(replace(wanted, before=id_behind(job_id), least=job_id, limit=1))
