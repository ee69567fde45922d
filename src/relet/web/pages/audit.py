"""The page with the audit log and the API tokens."""

from __future__ import annotations

from relet.web.pages.page import Page, PageData, PageRequest, in_range, with_range

PAGE_SIZE = 50
FILTER_NAMES = ("who", "act", "subject", "before")


def load_page(request: PageRequest) -> PageData:
    """Return the active filters, for the filter form and the page's links."""
    return {"filters": with_range(request, conditions(request))}


def conditions(request: PageRequest) -> dict[str, str]:
    """Return the audit log filters from the query string."""
    return {name: request.query[name] for name in FILTER_NAMES if request.param(name)}


def _load_entries(request: PageRequest) -> PageData:
    entries = in_range(request, request.read("audit.list", **conditions(request), limit=PAGE_SIZE), "audit", "at")
    return {"rows": entries.audit, "next": entries.next}


def _load_tokens(request: PageRequest) -> PageData:
    return {"tokens": request.read("tokens.list").tokens if request.may("tokens.list") else []}


PAGES = (
    Page(
        "audit",
        "/audit",
        "Audit & tokens",
        "audit.list",
        load_page,
        panels={"rows": _load_entries, "tokens": _load_tokens},
        key="a",
        group="Set up",
    ),
)
