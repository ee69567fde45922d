"""The store's protocols and rows for webhooks. The rules for all store methods are in `store.py`.

Webhooks use a transactional outbox. The transaction that finishes a job also writes a row to the table `outbox` for
each receiver. A maintenance task later replaces each row with a message (a "delivery") and a job that sends it, in one
transaction. An event is therefore never lost, and each receiver is notified at least once.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol

import msgspec

from relet.rules.webhooks.webhook import Format, Secret, Webhook


class WebhookRow(msgspec.Struct, frozen=True):
    """One webhook, with its definition and its delivery status."""

    definition: Webhook
    secrets: tuple[Secret, ...]
    """The signing secrets. They must never be displayed."""
    active: bool
    disabled_at: int | None
    disabled_by: str | None
    disable_reason: str | None
    failures: int
    """The number of consecutive failed attempts to deliver to this webhook, up to now."""
    failing_since: int | None
    delivered_at: int | None
    error: str | None
    changed_by: str
    changed_at: int


class DeliveryRow(msgspec.Struct, frozen=True):
    """One webhook message to one receiver."""

    id: bytes
    webhook: str
    """The name of the registered webhook, or empty if the message goes to a URL given in a job's `notify` option."""
    url: str
    """The URL from the job's `notify` option, or empty if the message goes to a registered webhook."""
    event: str
    job_id: bytes | None
    """The job that the message is about."""
    epoch: int
    at: int
    details: str | None
    sender_id: bytes
    """The id of the internal job that sends the message."""
    body: str | None
    """The message body, or None if sending has not been attempted yet."""
    format: Format | None
    attempts: int
    delivered_at: int | None
    state: str
    """The status: pending, delivered, failed (the sending job is dead) or dropped (the sending job was cancelled)."""


class DeliveryAttemptRow(msgspec.Struct, frozen=True):
    """One recorded attempt to send a webhook message."""

    n: int
    at: int
    took_us: int
    status: int | None
    """The HTTP status code, or None if there was no response."""
    answer: str
    """The beginning of the response body."""
    error: str


class DeliveryResult(msgspec.Struct, frozen=True):
    """The result of an attempt to send a webhook message."""

    took_us: int
    status: int | None
    answer: str = ""
    error: str = ""
    """The reason for the failure, or empty if the message was delivered."""


class WebhookHealth(NamedTuple):
    """The status of a webhook after a failed attempt."""

    active: bool
    failures: int
    failing_us: int
    """How long all delivery attempts to this webhook have been failing, in microseconds."""


class ReadyJobs(NamedTuple):
    """A number of ready jobs, and when the oldest of them became ready."""

    jobs: int
    oldest_at: int


class WebhookQueue(NamedTuple):
    """The ready jobs in the queue `webhooks`: Relet's deliveries and the team's own jobs. None means no such job."""

    deliveries: ReadyJobs | None = None
    others: ReadyJobs | None = None


class WebhookBacklog(NamedTuple):
    """Flags that show whether there is webhook work to do."""

    told: bool
    """True if some events are still waiting to be turned into webhook messages."""
    listening: bool
    """True if at least one webhook is active."""
    sending: bool
    """True if deliveries may be ready to be sent."""


class WebhookPort(Protocol):
    """Store methods for webhooks and their deliveries.

    Methods that take a webhook's name return False if it is unknown.
    """

    def put_webhook(self, webhook: Webhook, secret: str, by: str) -> bool:
        """Create a webhook with this secret, or update an existing one and keep its secrets. Returns True only if it is
        new.

        The webhook receives the events that are committed from now on.
        """
        ...

    def delete_webhook(self, webhook: str) -> bool:
        """Delete a webhook.

        Past deliveries stay in the history, and unsent ones are dropped. Returns False if it is unknown.
        """
        ...

    def disable_webhook(self, webhook: str, by: str, reason: str) -> bool:
        """Stop sending events to a webhook, and drop its unsent messages.

        Returns False if it is unknown or already disabled.
        """
        ...

    def enable_webhook(self, webhook: str, by: str) -> bool:
        """Enable a webhook, so that it receives the events that happen from now on."""
        ...

    def rotate_webhook(self, webhook: str, secret: str, keep_us: int, by: str) -> bool:
        """Sign messages with this new secret, and for another `keep_us` also with the previous secrets."""
        ...

    def webhook_backlog(self) -> WebhookBacklog:
        """Return whether there is webhook work to do, using one query."""
        ...

    def create_deliveries(self, ids: Callable[[int], list[bytes]], limit: int) -> int:
        """Create a webhook message, and a job that sends it, for each of up to `limit` recorded events.

        Returns the number of events handled. While the queue `webhooks` is closed, the events stay recorded and
        the result is 0.
        """
        ...

    def send_webhook(self, webhook: str, event: str, delivery_id: bytes) -> bool:
        """Enqueue a test message with this delivery id, for an event that has not really happened."""
        ...

    def resend(self, delivery_id: bytes, job_id: bytes) -> bool:
        """Send a webhook message again, unchanged, through a new job with this id. Returns False if it does not exist.

        Raises Refused if the message is still pending or its webhook is disabled.
        """
        ...

    def save_delivery_body(self, delivery_id: bytes, body: str, form: Format) -> DeliveryRow | None:
        """Save the body of a webhook message unless one is already saved, and return the delivery with its
        saved body.
        """
        ...

    def begin_delivery_attempt(self, delivery_id: bytes) -> int:
        """Record a delivery attempt before it is made, and return its number.

        Until `finish_delivery_attempt` records the result, the attempt is shown as possibly interrupted.
        """
        ...

    def finish_delivery_attempt(self, delivery_id: bytes, n: int, attempt: DeliveryResult) -> WebhookHealth | None:
        """Record the result of a delivery attempt, and return the webhook's status if the attempt failed.

        Returns None if the message was delivered or does not belong to a registered webhook.
        """
        ...

    def prune_deliveries(self, older_us: int, limit: int) -> int:
        """Delete up to `limit` deliveries that are older than `older_us` and not pending.

        Returns the number deleted.
        """
        ...


class WebhookInsights(Protocol):
    """Read-only queries for webhooks and their deliveries."""

    def origin(self) -> str:
        """Return an identifier that is unique to this store. A copy of the database has the same identifier."""
        ...

    def webhooks(self) -> list[WebhookRow]:
        """Return all webhooks, sorted by name."""
        ...

    def webhook_queue(self, cap: int) -> WebhookQueue:
        """Divide the first `cap` ready jobs of the queue `webhooks` into deliveries and other jobs."""
        ...

    def webhook(self, webhook: str) -> WebhookRow | None:
        """Return the webhook with this name, or None."""
        ...

    def deliveries(
        self,
        webhook: str = "",
        state: str = "",
        job_id: bytes | None = None,
        before: bytes | None = None,
        limit: int = 50,
    ) -> list[DeliveryRow]:
        """Return a page of deliveries, newest first, optionally filtered by webhook, state and the job they
        are about.
        """
        ...

    def delivery(self, delivery_id: bytes) -> DeliveryRow | None:
        """Return the delivery with this id, or None."""
        ...

    def delivery_attempts(self, delivery_id: bytes) -> list[DeliveryAttemptRow]:
        """Return the attempts to send a delivery, oldest first."""
        ...
