"""The pages that list webhooks and their deliveries, and show the attempts of one delivery."""

from __future__ import annotations

from collections.abc import Sequence

from relet.formats.moment import from_at
from relet.job.state import State
from relet.records.webhooks import Delivery, WebhookInfo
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
    return {"deliveries": page.deliveries, "next": page.next, **_sending(request, page.deliveries)}


def _sending(request: PageRequest, deliveries: Sequence[Delivery]) -> PageData:
    """Return when each failing message is tried next, and the ids of the messages that can be sent again."""
    insights = request.call.store.insights
    pending = [delivery for delivery in deliveries if delivery.state == "pending"]
    senders = insights.jobs_by_id([delivery.sender_id.bytes for delivery in pending])
    due = {
        job_id: from_at(row.run_at) for job_id, row in senders.items() if row.run_at and row.state is State.SCHEDULED
    }
    receivers = {"", *(webhook.name for webhook in map(WebhookInfo.of, insights.webhooks()) if webhook.active)}
    return {
        "next_tries": {str(delivery.id): due.get(delivery.sender_id.bytes) for delivery in pending},
        "resendable": [
            delivery.id for delivery in deliveries if delivery.state != "pending" and delivery.webhook in receivers
        ],
    }


def load_detail_page(request: PageRequest) -> PageData:
    details = request.read("webhooks.delivery", id=request.path_params["id"])
    return {"delivery": details.delivery, "tries": details.tries, **_sending(request, [details.delivery])}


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
