"""The task that delivers webhook messages. It has its own app, whose worker runs no other task."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, TypeVar
from urllib.parse import urlsplit

import msgspec

from relet.app import App
from relet.errors import ReletError
from relet.formats.envelope import key_of
from relet.formats.ids import id_text
from relet.formats.moment import time_text
from relet.formats.redact import redact_json
from relet.job.outcome import Cancel, RetryLater, Snooze
from relet.job.stored_texts import AUTOMATIC
from relet.outbound.http_post import PostResult, WebhookPoster
from relet.records.jobs import JobInfo
from relet.records.record import to_output
from relet.rules.limits.breaker import Breaker
from relet.rules.webhooks.webhook import (
    DELIVERY_LIMITS,
    QUEUE,
    RETRY,
    TASK,
    Format,
    Secret,
    WebhookEvent,
    body_of,
    breaker_of,
    headers,
    live_secrets,
)
from relet.runtime.clock import Clock
from relet.runtime.events import Emitter
from relet.settings import Settings
from relet.store.port.store import Store
from relet.store.port.webhooks import DeliveryResult, DeliveryRow, WebhookHealth

T = TypeVar("T")
BREAKER = Breaker(failures=5, cool="1m")
GONE = 410


class DeliveryFailed(ReletError):
    """The receiver did not accept a webhook message. The delivery is retried."""


class PreparedMessage(NamedTuple):
    """A webhook message with everything that is needed to send it."""

    row: DeliveryRow
    url: str
    secrets: tuple[Secret, ...]
    at: int
    """The time at which the message was prepared, by the store's clock."""

    @property
    def receiver(self) -> str:
        return self.row.webhook or str(urlsplit(self.url).hostname)


def create_delivery_app(settings: Settings, clock: Clock, emit: Emitter) -> App:
    """Create the app whose only task delivers webhook messages."""
    app = App(settings=settings, clock=clock)
    app._declared_limits.update(DELIVERY_LIMITS)
    deliveries = Deliveries(app, emit)

    @app.task(name=TASK, queue=QUEUE, retry=RETRY)
    async def deliver(delivery: str) -> int:
        return await deliveries.send(bytes.fromhex(delivery))

    return app


class Deliveries:
    """Sends webhook messages and records the result of each attempt."""

    def __init__(self, app: App, emit: Emitter) -> None:
        settings = app.settings
        self._app = app
        self._emit = emit
        self._post = WebhookPoster(settings.webhook_allow, settings.webhook_timeout_us, app.clock)

    async def send(self, delivery_id: bytes) -> int:
        """Send one message and return the HTTP status.

        If it is not delivered, raises an exception that makes the job retry, snooze or cancel.
        """
        message = await self._with_store(partial(self._prepare_message, delivery_id))
        async with self._app.breaker(breaker_of(message.receiver), BREAKER):
            answer = await self._attempt(message)
        assert answer.status is not None, "A successful delivery always has an HTTP status."
        return answer.status

    async def _attempt(self, message: PreparedMessage) -> PostResult:
        row = message.row
        body = (message.row.body or "").encode()
        n = await self._with_store(lambda store: store.begin_delivery_attempt(row.id))
        # Any producer can choose a `notify` URL, and a proxy would let that URL skip the address check.
        proxy = self._app.settings.webhook_proxy if row.webhook else ""
        answer = await self._post.send(
            message.url, headers(message.secrets, row.id, message.at, body, row.format or "standard"), body, proxy
        )
        tried = DeliveryResult(answer.took_us, answer.status, answer.text, answer.error)
        health = await self._with_store(lambda store: store.finish_delivery_attempt(row.id, n, tried))
        if answer.error:
            await self._disable_if_dead(message, answer, health)
            raise _failure(answer, message.at)
        return answer

    async def _with_store(self, operation: Callable[[Store], T]) -> T:
        """Call `operation` with the store in a thread, so that the event loop is not blocked."""

        def call() -> T:
            with self._app._shared_store.use() as store:
                return operation(store)

        return await self._app._threads.run(call)

    def _prepare_message(self, delivery_id: bytes, store: Store) -> PreparedMessage:
        row = store.insights.delivery(delivery_id)
        if row is None:
            raise Cancel("the webhook message has been deleted from the database, so it cannot be sent")
        hook = store.insights.webhook(row.webhook) if row.webhook else None
        if row.webhook and (hook is None or row.is_orphaned):
            raise Cancel(f"the message was not sent, because webhook {row.webhook} was deleted")
        if hook is not None and not hook.active:
            raise Cancel(f"the message was not sent, because webhook {row.webhook} is disabled")
        now = store.now()
        body_format: Format = "standard" if hook is None else hook.definition.format
        _snooze_if_encrypted(row.body)
        row = row if row.body is not None else self._with_body(store, row, body_format)
        default_secret = self._app.settings.webhook_secret
        secrets = (
            ((Secret(default_secret),) if default_secret else ()) if hook is None else live_secrets(hook.secrets, now)
        )
        if (cipher := store.encryption) is not None:
            secrets = tuple(Secret(cipher.keys.decrypt(secret.text), secret.until) for secret in secrets)
        _snooze_if_encrypted(*(secret.text for secret in secrets))
        return PreparedMessage(row, row.url if hook is None else hook.definition.url, secrets, now)

    def _with_body(self, store: Store, row: DeliveryRow, body_format: Format) -> DeliveryRow:
        happened = WebhookEvent(row.id, row.event, row.at, row.job_id, row.epoch)
        stored = store.save_delivery_body(
            row.id, body_of(happened, _payload(store, row), body_format, store.insights.origin()), body_format
        )
        if stored is None:
            raise Cancel("the webhook message has been deleted from the database, so it cannot be sent")
        return stored

    async def _disable_if_dead(
        self, message: PreparedMessage, answer: PostResult, health: WebhookHealth | None
    ) -> None:
        """Disable the webhook if its receiver replied 410 Gone or has been failing for too long."""
        if health is None or not health.active:
            return
        max_failing_us = self._app.settings.webhook_patience_us
        gone = answer.status == GONE
        if not gone and (not max_failing_us or health.failing_us < max_failing_us):
            return
        reason = (
            f"{answer.error}: the endpoint is gone"
            if gone
            else f"all deliveries have failed for too long; last error: {answer.error}"
        )
        if await self._with_store(lambda store: store.disable_webhook(message.row.webhook, AUTOMATIC, reason)):
            self._emit("webhook.disabled", webhook=message.row.webhook, reason=reason)


def _failure(answer: PostResult, now: int) -> Exception:
    """Return the exception that determines whether and when a failed delivery is retried."""
    if answer.status == GONE:
        return Cancel(answer.error)
    wait_us = answer.retry_after_us(now) if answer.status in (429, 503) else None
    return DeliveryFailed(answer.error) if wait_us is None else RetryLater(wait_us / 1e6, answer.error)


def _snooze_if_encrypted(*values: str | None) -> None:
    """Snooze the delivery if a value is still encrypted because this worker lacks its key.

    Another worker may have the key.
    """
    for key_id in filter(None, map(key_of, values)):
        raise Snooze("30s", f"this worker does not have key {key_id} to decrypt the webhook message")


def _payload(store: Store, row: DeliveryRow) -> dict[str, Any]:
    """Build the message's payload from the current state of its job and the details of the event."""
    if row.job_id is None:
        return _details(row.details)
    job = store.insights.job(row.job_id)
    if job is not None:
        _snooze_if_encrypted(job.args, job.result, job.error)
    fields: dict[str, Any] = {"id": id_text(row.job_id)} if job is None else to_output(JobInfo.of(job))
    return fields | {"claim": row.epoch} | _details(row.details)


def _details(text: str | None) -> dict[str, Any]:
    fields: dict[str, Any] = msgspec.json.decode(redact_json(text or "{}"), type=dict[str, Any])
    return {
        name: time_text(value) if name.endswith("_at") and isinstance(value, int) else value
        for name, value in fields.items()
    }
