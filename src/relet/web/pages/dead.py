"""The pages for dead letters (permanently failed jobs), grouped by the cause of failure or listed one by one.

A further page lists the causes that an operator has muted. Their dead letters are marked as resolved automatically.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from uuid import UUID

import msgspec

from relet.formats.moment import with_time_zone
from relet.formats.redact import redact
from relet.formats.secret_finder import beginning
from relet.operations.causes import MOST_FAILURES, CauseList
from relet.operations.dead import DeadPage
from relet.operations.matching import error_contains
from relet.operations.stored_names import full_task_name
from relet.records.dead import CauseInfo
from relet.records.formatting import parse_past_time
from relet.records.record import Record, RedactedText
from relet.rules.limits.customer import CUSTOMER, field_values
from relet.rules.monitoring.cause import cause_key
from relet.web.pages.job_notes import failure_notes
from relet.web.pages.page import Page, PageData, PageRequest

PAGE_SIZE = 50
MAX_LOCATED_CAUSES = 25
"""The page shows the source line that raised an error for at most this many groups of similar failures."""

MAX_CAUSES = 100
MAX_NAMED_CUSTOMERS = 12
"""The maximum number of affected customers that are listed for a group of similar failures."""
SAMPLE_SIZE = 300
"""The number of recent dead letters that are scanned to find the affected customers."""


class AffectedCustomer(Record, frozen=True):
    """A customer, with the number of its jobs that failed permanently with one kind of error."""

    customer: RedactedText
    jobs: int


def _filter(request: PageRequest) -> dict[str, str]:
    filters = {
        name: text for name in ("task", "queue", "error", "since") if (text := request.query.get(name, "").strip())
    }
    return filters | (
        {"since": with_time_zone(filters["since"], request.query.get("zone", "UTC"))} if "since" in filters else {}
    )


def conditions(request: PageRequest) -> PageData:
    """Return the page's filters as parameters for `dead.list`."""
    return _filter(request) | ({"causes": [request.query["cause"]]} if request.param("cause") else {})


def load_page(request: PageRequest) -> PageData:
    """Load the dead letters, either grouped by task and error or one by one, depending on the selected view."""
    cause = request.param("cause")
    may_group = request.may("dead.causes")
    requested_view = request.query.get("view", "causes" if may_group else "open")
    view = "resolved" if requested_view == "resolved" else "open" if cause or requested_view == "open" else "causes"
    matching = {"ended_since" if name == "since" else name: value for name, value in conditions(request).items()}
    matching["resolved"] = "true" if view == "resolved" else "false"
    data: PageData = {
        "view": view,
        "cause": cause,
        "is_older_page": "before" in request.query,
        "filter": _filter(request),
        "matching": matching,
    }
    data |= (
        _load_causes(request, cause) if view == "causes" or (cause and view == "open" and may_group) else {"causes": []}
    )
    return (
        data
        if view == "causes"
        else data | _load_letters(request, view == "resolved", data["causes"] if data.get("all") else [])
    )


def _load_causes(request: PageRequest, only: str | None) -> PageData:
    listing: CauseList = request.read("dead.causes", **_filter(request), limit=MOST_FAILURES if only else MAX_CAUSES)
    causes = [cause for cause in listing.causes if only in (None, cause.key)]
    locations = {cause.key: error_location(request, cause.newest) for cause in causes[:MAX_LOCATED_CAUSES]}
    affected = _affected_customers(request, causes[0].task if only and causes else "")
    return {**msgspec.structs.asdict(listing), "causes": causes, "locations": locations, "affected": affected}


def _affected_customers(request: PageRequest, task: str) -> dict[str, list[AffectedCustomer]]:
    """Return the most affected customers for each group of similar failures.

    Only the newest `SAMPLE_SIZE` dead letters that match the filter are read.
    """
    store = request.call.store
    filters = _filter(request)
    by_cause = defaultdict[str, Counter[str]](Counter)
    since = parse_past_time(filters["since"], store.now(), name="since") if "since" in filters else 0
    task = full_task_name(request.call, filters["task"]) if "task" in filters else task
    rows = store.insights.recent_dead_jobs(task, filters.get("queue", ""), since or 0, SAMPLE_SIZE)
    customers = field_values(CUSTOMER, [row[2] for row in rows], [row[3] for row in rows])
    for customer, (job_task, error, *_) in zip(customers, rows, strict=True):
        if customer and ("error" not in filters or error_contains(error, filters["error"])):
            by_cause[cause_key(job_task, error)][customer] += 1
    return {
        key: [AffectedCustomer(*entry) for entry in counts.most_common(MAX_NAMED_CUSTOMERS)]
        for key, counts in by_cause.items()
    }


def _load_letters(request: PageRequest, resolved: bool, counted_causes: list[CauseInfo]) -> PageData:
    """Load one page of dead letters, with their total number.

    If the list is filtered to one kind of error, pass that error's summary in `counted_causes`. Its job count is then
    used as the total, which saves a query. Otherwise pass an empty list.
    """
    page = {"resolved": resolved, "before": request.param("before"), "limit": PAGE_SIZE, "counted": not counted_causes}
    listing: DeadPage = request.read("dead.list", **conditions(request), **page)
    return {
        "letters": listing.dead,
        "notes": failure_notes(request, [letter.id.bytes for letter in listing.dead]),
        "total": counted_causes[0].jobs if counted_causes else listing.total,
        "next": listing.next,
    }


def error_location(request: PageRequest, job_id: UUID) -> str:
    """Return the source location at which a dead letter's error was raised, from the last frame of its stack trace."""
    row = request.call.store.insights.dead_letter(job_id.bytes)
    lines = [] if row is None else [line.strip() for line in row.stack.splitlines() if line.strip().startswith("File ")]
    last = beginning(lines[-1], 500) if lines else ""
    return redact(re.sub(r'^File ".*?([^/]*/?[^/]*)", line (\d+),', r"\1:\2", last))


def load_muted_page(request: PageRequest) -> PageData:
    return {"view": "muted", "filter": {}, "muted": request.read("dead.muted").muted}


PAGES = (
    Page("dead", "/dead", "Dead letters", "dead.list", load_page, key="d", group="Work"),
    Page("muted", "/dead/muted", "Muted causes", "dead.muted", load_muted_page, parent="dead"),
)
