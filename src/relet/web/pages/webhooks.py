"""The pages that list webhooks and their deliveries, and show the attempts of one delivery."""

from __future__ import annotations

from relet.rules.webhooks.webhook import DELIVERY_STATES, EVENTS
from relet.web.pages.page import Page, PageData, PageRequest

PAGE_SIZE = 50


def load_page(request: PageRequest) -> PageData:
    """Return the active filters, and the delivery states and event types that can be chosen."""
    return {"filters": _filters(request), "states": DELIVERY_STATES, "events": EVENTS}


def _filters(request: PageRequest) -> dict[str, str]:
    return {name: request.query[name] for name in ("webhook", "state", "before") if request.param(name)}


def _load_webhooks(request: PageRequest) -> PageData:
    return {"webhooks": request.read("webhooks.list").webhooks}


def _load_deliveries(request: PageRequest) -> PageData:
    page = request.read("webhooks.deliveries", **_filters(request), limit=PAGE_SIZE)
    return {"deliveries": page.deliveries, "next": page.next}


def load_detail_page(request: PageRequest) -> PageData:
    details = request.read("webhooks.delivery", id=request.path_params["id"])
    return {"delivery": details.delivery, "tries": details.tries}


PAGES = (
    Page(
        "webhooks",
        "/webhooks",
        "Webhooks",
        "webhooks.list",
        load_page,
        panels={"list": _load_webhooks, "rows": _load_deliveries},
        key="h",
        group="Set up",
    ),
    Page(
        "delivery",
        "/deliveries/{id}",
        "Message",
        "webhooks.delivery",
        load_detail_page,
        parent="webhooks",
    ),
)
