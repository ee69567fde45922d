"""The pages that show the timing, results and history of scheduled tasks.

A scheduled task is a "routine" if it is declared in code, and a "schedule" if it was added at run time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from relet.operations.schedules import FiringPage, ScheduleList
from relet.records.record import to_output
from relet.records.schedules import FiringInfo, RoutineStatus
from relet.web.pages.page import Page, PageData, PageRequest

STRIP_LENGTH = 28
"""The number of cells in a history strip, the row of coloured cells that shows a schedule's recent outcomes."""
HISTORY_PAGE_SIZE = 50
Routines = Sequence[RoutineStatus]

PAGE_SIZE = 50
"""The number of schedules on a page. In a longer table of routines, only this many get a history strip."""


def _load_routines(request: PageRequest) -> PageData:
    return _table(request, "routines", request.read("routines.list").routines)


def _load_schedules(request: PageRequest) -> PageData:
    """Load a page of schedules. To sort by a column, the template needs all of them, and then shows the first ones."""
    page = ScheduleList([])
    if request.may("schedules.list"):
        paging = {} if request.param("sort") else {"after": request.param("after"), "limit": PAGE_SIZE}
        page = request.read("schedules.list", search=request.query.get("search", "").strip(), **paging)
    return {**_table(request, "schedules", page.schedules), "next": page.next or None, "page_size": PAGE_SIZE}


def _table(request: PageRequest, noun: str, items: Routines) -> PageData:
    strips = {
        item.name: history_strip(request.read(f"{noun}.history", name=item.name, limit=STRIP_LENGTH).firings)
        for item in items[:PAGE_SIZE]
        if request.may(f"{noun}.history")
    }
    return {noun: items, f"{noun}_strips": strips, "length": STRIP_LENGTH}


def history_strip(firings: Sequence[FiringInfo]) -> list[Any]:
    """Return the data for the row of coloured cells that shows a schedule's recent results, oldest first.

    There is one cell for each time that the schedule was due, as (state of the resulting job, history record).
    """
    return [(state_of(firing), firing) for firing in reversed(firings)]


def state_of(firing: FiringInfo) -> str:
    """Return the state of the job that a schedule created at one due time, or "waiting" if it created no job."""
    if firing.job_id is None:
        return "waiting"
    return firing.outcome or "ready"


def _cron_zone(request: PageRequest, name: str) -> str:
    """Return the time zone of a schedule's cron rule, or "" if it has no cron rule."""
    row = request.call.store.insights.schedule(name)
    rule = None if row is None else row.definition.rule
    return rule.tz if rule is not None and rule.cron else ""


def _detail_loader(noun: str) -> Any:
    def load_detail_page(request: PageRequest) -> PageData:
        name = request.path_params["name"]
        before = {"before": request.query["before"]} if request.param("before") else {}
        history = FiringPage(firings=[], next=None)
        if request.may(f"{noun}.history"):
            history = request.read(f"{noun}.history", name=name, limit=HISTORY_PAGE_SIZE, **before)
        return {
            "noun": noun,
            "own_zone": _cron_zone(request, name),
            "routine": request.read(f"{noun}.show", name=name),
            "firings": [(state_of(firing), firing) for firing in history.firings],
            "next": to_output(history.next),
            "why": to_output(request.read(f"{noun}.why", name=name))["why"] if request.may(f"{noun}.why") else [],
        }

    return load_detail_page


PAGES = (
    Page(
        "routines",
        "/routines",
        "Routines & schedules",
        "routines.list",
        panels={"routines": _load_routines, "schedules": _load_schedules},
        key="s",
        group="Work",
    ),
    Page(
        "routine",
        "/routines/{name}",
        "Routine",
        "routines.show",
        _detail_loader("routines"),
        parent="routines",
    ),
    Page(
        "schedule",
        "/schedules/{name}",
        "Schedule",
        "schedules.show",
        _detail_loader("schedules"),
        parent="routines",
        template_name="routine",
    ),
)
