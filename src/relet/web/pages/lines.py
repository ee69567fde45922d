"""The pages for groups of jobs that run one at a time, in order, because they have the same `order` key."""

from __future__ import annotations

from relet.errors import NotFound
from relet.operations.problems.runs import blocked_keys
from relet.records.jobs import LineInfo
from relet.records.record import to_output
from relet.web.pages.page import Page, PageData, PageRequest
from relet.web.pages.problems import load_snapshot

MAX_HELD_UP = 20


def _load_blocked(request: PageRequest) -> PageData:
    """Load the order keys whose first job is dead, and those that the list of problems reports as blocked."""
    dead = request.read("lines.list", blocked=True)
    keys = sorted({one.order_key for one in blocked_keys(request.cached(load_snapshot)) if one.order_key})
    found = (request.call.store.insights.line(key, 1) for key in keys[:MAX_HELD_UP])
    lines = {line.key: line for line in (*dead.lines, *(LineInfo.of(row) for row, _ in filter(None, found)))}
    return {"blocked": [*map(to_output, lines.values())], "has_more": bool(dead.next) or len(keys) > MAX_HELD_UP}


def _load_all(request: PageRequest) -> PageData:
    return {"all_lines": to_output(request.read("lines.list", after=request.param("after") or ""))}


def _load_line(request: PageRequest) -> PageData:
    """Load the jobs of one order key. If they have all finished, the page is empty instead of showing an error."""
    key = request.path_params["key"]
    try:
        return {"key": key, **to_output(request.read("lines.show", key=key))}
    except NotFound:
        return {"key": key, "line": None, "jobs": []}


PAGES = (
    Page(
        "lines",
        "/lines",
        "Ordered jobs",
        "lines.list",
        panels={"stuck": _load_blocked, "list": _load_all},
        key="k",
        group="Work",
    ),
    Page("line", "/lines/{key}", "Order key", "lines.show", _load_line, parent="lines"),
)
