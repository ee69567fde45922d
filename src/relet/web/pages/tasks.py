"""The page that lists tasks with their runs, failures and timings, slowest first, and charts for one or all of them."""

from __future__ import annotations

from relet.web.pages.page import Page, PageData, PageRequest, range_of
from relet.web.pages.stats import run_charts


def load_page(request: PageRequest) -> PageData:
    """Return the selected time range and task."""
    return {"period": range_of(request, "24h").name, "task": request.query.get("task", "")}


def _load_tasks(request: PageRequest) -> PageData:
    return {"tasks": request.read("tasks.stats", since=range_of(request, "24h").name).tasks}


def _load_charts(request: PageRequest) -> PageData:
    return {
        "charts": run_charts(
            request.call.store, range_of(request, "24h"), task=request.query.get("task", ""), durations=True
        )
    }


PAGES = (
    Page(
        "tasks", "/tasks", "Tasks", "tasks.stats", load_page, {"list": _load_tasks, "charts": _load_charts}, "t", "Work"
    ),
)
