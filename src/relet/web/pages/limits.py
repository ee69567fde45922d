"""The pages that list named concurrency and rate limits and circuit breakers, and show one limit's usage per key."""

from __future__ import annotations

from relet.records.record import to_output
from relet.web.pages.page import Page, PageData, PageRequest
from relet.web.pages.problems import problems_panel

KEYS_PER_PAGE = 50


def _load_limits(request: PageRequest) -> PageData:
    return {"limits": request.read("limits.list").limits}


def _load_breakers(request: PageRequest) -> PageData:
    return {"breakers": request.read("breakers.list").breakers if request.may("breakers.list") else []}


def load_detail_page(request: PageRequest) -> PageData:
    """Load the page of one limit, with a paginated list of its keys."""
    after = {"after": request.query["after"]} if request.param("after") else {}
    return to_output(request.read("limits.show", name=request.path_params["name"], limit=KEYS_PER_PAGE, **after))


PAGES = (
    Page(
        "limits",
        "/limits",
        "Limits & breakers",
        "limits.list",
        panels={"breakers": _load_breakers, "list": _load_limits},
        key="l",
    ),
    Page(
        "limit",
        "/limits/{name}",
        "Limit",
        "limits.show",
        load_detail_page,
        panels={"trouble": problems_panel("limits")},
        parent="limits",
    ),
)
