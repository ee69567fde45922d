"""The pages for groups of jobs that run one at a time, in order, because they have the same `order` key."""

from __future__ import annotations

from relet.errors import NotFound
from relet.records.record import to_output
from relet.web.pages.page import Page, PageData, PageRequest


def _load_blocked(request: PageRequest) -> PageData:
    return {"blocked": to_output(request.read("lines.list", blocked=True))}


def _load_all(request: PageRequest) -> PageData:
    return {"all_lines": to_output(request.read("lines.list", after=request.param("after") or ""))}


def _load_line(request: PageRequest) -> PageData:
    """Load the jobs that share one order key, and therefore run one at a time.

    If they have all finished, the page is empty instead of showing an error.
    """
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
    Page("line", "/lines/{key}", "Order key", "lines.show", _load_line, parent="lines", live=("rows",)),
)
