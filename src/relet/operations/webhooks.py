"""Operations on outgoing webhooks and their deliveries.

A URL may contain a secret, so reading webhooks requires the operator role. Changing where messages go requires the
admin role.
"""

from __future__ import annotations

from typing import Annotated, Literal
from urllib.parse import urlsplit

import msgspec

from relet.formats.duration import to_us
from relet.formats.ids import as_uuid, id_or_none, id_text
from relet.job.stored_texts import AUTOMATIC
from relet.operations.decrypt_role import check_webhook_access
from relet.operations.not_found import Missing
from relet.operations.operation import Id, Input, Invocation, Name, Note, PageSize, act, query
from relet.operations.visitor import Role
from relet.records.record import Record
from relet.records.webhooks import Delivery, DeliveryTry, WebhookInfo
from relet.rules.webhooks.webhook import (
    DELIVERY_LIMITS,
    TEST,
    Format,
    checked_secret,
    checked_url,
    name_for,
    secret_of,
    webhook_of,
)
from relet.runtime.clock import Ids
from relet.store.port.store import Store
from relet.store.port.webhooks import WebhookRow

_SHORTEST_SECRET_CHARS = 6
"""A shorter part of a URL, such as "hook", is more likely an ordinary word."""

Names = Annotated[list[Name], msgspec.Meta(max_length=100)]


class WebhookList(Record, frozen=True):
    """All webhooks, ordered by name."""

    webhooks: list[WebhookInfo]


@query("webhooks.list", "/webhooks", role=Role.OPERATOR)
def ls(call: Invocation, _params: Input) -> WebhookList:
    """List webhooks with their states."""
    return WebhookList([_record(call, row) for row in call.store.insights.webhooks()])


class OneWebhook(Input):
    """The name of one webhook."""

    name: Name


@query("webhooks.show", "/webhooks/{name}", role=Role.OPERATOR)
def show(call: Invocation, params: OneWebhook) -> WebhookInfo:
    """Show one webhook."""
    row = call.store.insights.webhook(params.name)
    if row is None:
        raise _not_found(call.store, params.name)
    return _record(call, row)


def _record(call: Invocation, row: WebhookRow) -> WebhookInfo:
    """Build the description of a webhook to return to the caller.

    Callers below the admin role see only the host of the webhook's URL, because the rest of the URL often contains a
    secret.
    """
    info = WebhookInfo.of(row)
    if call.visitor.role >= Role.ADMIN:
        return info
    address = urlsplit(info.url)
    return msgspec.structs.replace(info, url=f"{address.scheme}://{address.netloc.rpartition('@')[2]}/…")


class PutWebhook(OneWebhook):
    """A webhook to add or change."""

    url: Annotated[str, msgspec.Meta(min_length=1, max_length=2_000)]
    events: Names
    """The events to send, such as "job.dead", or "*" for all events."""
    queues: Names = msgspec.field(default_factory=list[str])
    """Send job events only for these queues. An empty list means all queues."""
    tasks: Names = msgspec.field(default_factory=list[str])
    secret: str | None = None
    """The signing secret. If null, one is generated."""
    format: Format = "standard"


class PutOut(Record, frozen=True):
    """A webhook that was added or changed.

    `secret` is the new signing secret, which is shown only this once. It is null if the webhook kept its existing
    secret.
    """

    webhook: WebhookInfo
    secret: str | None


@act("webhooks.put", "/webhooks/{name}", method="PUT", role=Role.ADMIN)
def put(call: Invocation, params: PutWebhook) -> PutOut:
    """Add a webhook, or change the webhook with this name.

    The secret of a new webhook appears only in this response.
    """
    check_webhook_access(call)
    hook = webhook_of(params.name, params.url, params.events, params.queues, params.tasks, params.format)
    secret = _secret_or_new(call.app.ids, params.secret)
    created = list[bool]()
    webhook = call.change(
        lambda: show.run(call, params),
        lambda: created.append(call.store.put_webhook(hook, secret, call.by)),
        new=call.store.insights.webhook(params.name) is None,
    )
    return PutOut(webhook, secret if created[0] else None)


def default_name(store: Store, url: str) -> str:
    """Return the default webhook name for a URL. Raises UsageError if the URL is invalid."""
    known = {row.definition.name: row.definition.url for row in store.insights.webhooks()}
    return name_for(checked_url(url), known)


@act("webhooks.delete", "/webhooks/{name}", method="DELETE", role=Role.ADMIN)
def delete(call: Invocation, params: OneWebhook) -> WebhookInfo:
    """Delete a webhook. Its sent messages stay in the delivery history, and its unsent messages are dropped."""
    return call.remove(lambda: show.run(call, params), lambda: call.store.delete_webhook(params.name))


class RotateWebhook(OneWebhook):
    """The webhook whose signing secret to replace."""

    secret: str | None = None
    """The new signing secret. If null, one is generated."""
    keep: str | float = "1d"
    """The period during which messages are also signed with the old secret."""


class Rotated(Record, frozen=True):
    """The new signing secret, which is shown only once."""

    name: str
    secret: str


@act("webhooks.rotate", "/webhooks/{name}/rotate", role=Role.ADMIN)
def rotate(call: Invocation, params: RotateWebhook) -> Rotated:
    """Replace a webhook's signing secret.

    The new secret appears only in this response. Messages are also signed with the old secret for the duration `keep`.
    """
    secret = _secret_or_new(call.app.ids, params.secret)
    keep_us = to_us(params.keep, name="keep")
    if not call.store.rotate_webhook(params.name, secret, keep_us, call.by):
        raise _not_found(call.store, params.name)
    call.audit.done = 1
    return Rotated(params.name, secret)


class Tested(Record, frozen=True):
    """The webhook that is being tested, and the id of the test message."""

    name: str
    delivery: str


@act("webhooks.test", "/webhooks/{name}/test")
def test(call: Invocation, params: OneWebhook) -> Tested:
    """Send a test message with the event `webhook.test` to a webhook."""
    delivery_id = call.app.ids.job()
    if not call.store.send_webhook(params.name, TEST, delivery_id):
        raise _not_found(call.store, params.name)
    # A running worker declares this limit only when it sees an event, and the message cannot start without it.
    call.store.declare_limits(DELIVERY_LIMITS, AUTOMATIC)
    call.audit.done = 1
    return Tested(params.name, id_text(delivery_id))


class DisableWebhook(OneWebhook):
    """The webhook to disable."""

    reason: Note = ""


@act("webhooks.disable", "/webhooks/{name}/disable")
def disable(call: Invocation, params: DisableWebhook) -> WebhookInfo:
    """Stop sending to a webhook, and drop its unsent messages."""
    return call.change_existing(
        lambda: show.run(call, params), lambda: call.store.disable_webhook(params.name, call.by, params.reason)
    )


@act("webhooks.enable", "/webhooks/{name}/enable")
def enable(call: Invocation, params: OneWebhook) -> WebhookInfo:
    """Enable a webhook, so that it receives new events again."""
    return call.change_existing(lambda: show.run(call, params), lambda: call.store.enable_webhook(params.name, call.by))


class ListDeliveries(Input):
    """Filters and paging for the list of webhook messages."""

    webhook: str = ""
    state: Literal["", "pending", "delivered", "failed", "dropped"] = ""
    job: Id | None = None
    before: Id | None = None
    limit: PageSize = 50
    bodies: bool = False
    """Include the body of each message."""


class DeliveryPage(Record, frozen=True):
    """A page of webhook messages, newest first. Pass `next` as `before` to get the next page."""

    deliveries: list[Delivery]
    next: str | None


@query("webhooks.deliveries", "/deliveries", role=Role.OPERATOR)
def deliveries(call: Invocation, params: ListDeliveries) -> DeliveryPage:
    """List webhook messages, newest first."""
    job_id = id_or_none(params.job)
    before = id_or_none(params.before)
    rows = call.store.insights.deliveries(params.webhook, params.state, job_id, before, params.limit)
    messages = [Delivery.of(row, body=params.bodies) for row in rows]
    return DeliveryPage(messages, str(messages[-1].id) if len(messages) == params.limit else None)


class OneDelivery(Input):
    """The id of one webhook message, or the `webhook-id` header that its receiver sees."""

    id: Id


class ShownDelivery(Record, frozen=True):
    """A webhook message and its delivery attempts, oldest first."""

    delivery: Delivery
    tries: list[DeliveryTry]


@query("webhooks.delivery", "/deliveries/{id}", role=Role.OPERATOR)
def delivery(call: Invocation, params: OneDelivery) -> ShownDelivery:
    """Show a webhook message and its delivery attempts."""
    delivery_id = _parse_delivery_id(params.id)
    row = call.store.insights.delivery(delivery_id)
    if row is None:
        raise Missing("webhook message", params.id, why="in the store")
    tries = [DeliveryTry.of(attempt) for attempt in call.store.insights.delivery_attempts(delivery_id)]
    if call.visitor.role < Role.ADMIN:
        hook = call.store.insights.webhook(row.webhook) if row.webhook else None
        url = row.url if hook is None else hook.definition.url
        tries = [msgspec.structs.replace(one, answer=_without_path(one.answer, url)) for one in tries]
    return ShownDelivery(Delivery.of(row), tries)


def _without_path(answer: str, url: str) -> str:
    """Remove the path and the query of `url` from a receiver's answer, because error pages often repeat them."""
    address = urlsplit(url)
    for part in (address.path.strip("/"), *address.query.split("&")):
        if len(part) >= _SHORTEST_SECRET_CHARS:
            answer = answer.replace(part, "…")
    return answer


class Resent(Record, frozen=True):
    """The id of a webhook message, and the id of the job that sends it again."""

    id: str
    job_id: str


@act("webhooks.redeliver", "/deliveries/{id}/redeliver", repeatable=True)
def redeliver(call: Invocation, params: OneDelivery) -> Resent:
    """Send a webhook message again, with the same id and body."""
    delivery_id = _parse_delivery_id(params.id)
    if not call.store.resend(delivery_id, call.job_id):
        raise Missing("webhook message", params.id, why="in the store")
    call.audit.done = 1
    return Resent(id_text(delivery_id), id_text(call.job_id))


def _not_found(store: Store, name: str) -> Missing:
    return Missing("webhook", name, (row.definition.name for row in store.insights.webhooks()))


def _secret_or_new(ids: Ids, secret: str | None) -> str:
    return secret_of(ids.session() + ids.session()) if secret is None else checked_secret(secret)


def _parse_delivery_id(text: str) -> bytes:
    return as_uuid(text.removeprefix("msg_"), "message").bytes
