"""Records for webhooks, their messages, and the attempts to deliver them."""

from __future__ import annotations

from datetime import datetime
from uuid import UUID

from relet.formats.moment import from_at
from relet.records.record import Record, RedactedText
from relet.rules.webhooks.webhook import Format, message_id
from relet.runtime.clock import SECOND
from relet.store.port.webhooks import DeliveryAttemptRow, DeliveryRow, WebhookRow


class WebhookInfo(Record, frozen=True):
    """One webhook, as shown by `relet webhooks ls` and `relet webhooks show`.

    The signing secret is not included. It is returned only when the webhook is added or the secret is rotated.
    """

    name: str
    url: str
    events: tuple[str, ...]
    queues: tuple[str, ...]
    """The queues whose job events are sent. Empty means all queues."""
    tasks: tuple[str, ...]
    format: Format
    active: bool
    disabled_at: datetime | None
    disabled_by: RedactedText | None
    disable_reason: RedactedText | None
    failures: int
    """The current number of consecutive failed attempts."""
    failing_since: datetime | None
    delivered_at: datetime | None
    """The time of the last successful delivery."""
    last_error: RedactedText | None
    changed_by: RedactedText
    changed_at: datetime

    @classmethod
    def of(cls, row: WebhookRow) -> WebhookInfo:
        """Build the record from a store row."""
        return cls._from(row, row.definition, last_error=row.error)


class Delivery(Record, frozen=True):
    """One webhook message for one receiver, as listed by `relet webhooks deliveries`."""

    id: UUID
    message: str
    """The `webhook-id` header of the message, which is the same for every attempt."""
    webhook: str
    """The webhook's name. Empty if the message goes to the URL in the job's own option `notify`."""
    event: str
    job_id: UUID | None
    """The id of the job that the event is about."""
    at: datetime
    """The time at which the event occurred."""
    state: str
    """The state: pending, delivered, failed (after all attempts) or dropped (its webhook was disabled or deleted)."""
    attempts: int
    delivered_at: datetime | None
    sender_id: UUID
    """The id of the job that sends the message."""
    body: RedactedText | None
    """The request body. None if no attempt has been made yet, or if bodies were not requested."""

    @classmethod
    def of(cls, row: DeliveryRow, *, body: bool = True) -> Delivery:
        """Build the record from a store row."""
        return cls._from(row, message=message_id(row.id), body=row.body if body else None)


class DeliveryTry(Record, frozen=True):
    """One attempt to deliver a webhook message, as shown by `relet webhooks deliveries ID`."""

    n: int
    at: datetime
    seconds: float
    status: int | None
    """The HTTP status, or None if there was no response."""
    answer: RedactedText
    """The beginning of the response body."""
    error: RedactedText

    @classmethod
    def of(cls, row: DeliveryAttemptRow) -> DeliveryTry:
        """Build the record from a store row."""
        return cls(row.n, from_at(row.at), row.took_us / SECOND, row.status, row.answer, row.error)
