"""The store's rows for webhooks.

Webhooks use a transactional outbox. The transaction that finishes a job also writes a row to the table `outbox` for
each receiver. A maintenance task later replaces each row with a message (a "delivery") and a job that sends it, in one
transaction. An event is therefore never lost, and each receiver is notified at least once.
"""

from __future__ import annotations

from typing import NamedTuple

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
    is_orphaned: int = 0
    """1 if the message's webhook was deleted, and another one has taken its name."""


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
