"""Send alerts to a channel, one message at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from relet.formats.redact import redact
from relet.formats.textsafe import clip, describe, one_line
from relet.outbound.alert_messages import Source, chat_message, email_message, pagerduty_event, teams_message
from relet.outbound.smtp import send_email
from relet.rules.monitoring.alert_destination import Destination
from relet.rules.monitoring.alerts import Alert
from relet.rules.webhooks.webhook_address import Unreachable
from relet.runtime.clock import SECOND, Clock
from relet.runtime.forksafe import cached_property

if TYPE_CHECKING:
    from relet.outbound.http_post import WebhookPoster

TIMEOUT_US = 15 * SECOND
MAX_ERROR_CHARS = 300


class SendResult(NamedTuple):
    """The result of sending one message."""

    accepted: int
    """The number of alerts that were delivered in the message. It is 0 if the service did not accept the message."""
    error: str = ""
    retry_after_us: int = 0
    """How long the service asked Relet to wait before it tries again."""


def can_send(kind: str) -> bool:
    """Return whether the libraries for this kind of channel are installed."""
    return kind == "email" or (kind in ("slack", "teams", "pagerduty") and all(map(find_spec, ("anyio", "httpcore2"))))


class AlertSender:
    """Sends alerts to one destination, such as a Slack webhook.

    Its methods block, and must not be called in a thread that runs an event loop.
    """

    def __init__(self, destination: Destination, source: Source, allowed: Sequence[str], clock: Clock) -> None:
        """Create a sender. It may connect to public addresses, and to the private networks listed in `allowed`."""
        self._destination = destination
        self._source = source
        self._allowed = allowed
        self._clock = clock

    def send(self, alerts: Sequence[Alert]) -> SendResult:
        """Send one message that contains as many of the alerts as fit, and at least the first.

        A failure is reported in the result instead of being raised.
        """
        match self._destination.kind:
            case "slack":
                result = self._post(*chat_message(alerts, self._source))
            case "teams":
                result = self._post(*teams_message(alerts, self._source))
            case "pagerduty":
                result = self._post(pagerduty_event(alerts[0], self._source, self._destination), 1)
            case "email":
                result = self._mail(alerts)
        error = redact(self._destination.without_secrets(result.error))
        return result._replace(error=one_line(clip(error, MAX_ERROR_CHARS)))

    @cached_property
    def _poster(self) -> WebhookPoster:
        # Imported here so that e-mail alerts work even if the HTTP library is not installed.
        from relet.outbound.http_post import WebhookPoster

        return WebhookPoster(self._allowed, TIMEOUT_US, self._clock)

    def _post(self, body: dict[str, Any], count: int) -> SendResult:
        headers = {"content-type": "application/json"}
        reply = asyncio.run(self._poster.send(self._destination.url, headers, msgspec.json.encode(body)))
        if not reply.error:
            return SendResult(count)
        return SendResult(0, f"{reply.error} {reply.text}".strip(), reply.retry_after_us(self._clock.now()) or 0)

    def _mail(self, alerts: Sequence[Alert]) -> SendResult:
        message = email_message(alerts, self._source, self._destination, self._clock.now())
        try:
            refused = send_email(self._destination.url, message, self._allowed, TIMEOUT_US / SECOND)
        except Unreachable as refusal:
            return SendResult(0, str(refusal))
        except (OSError, UnicodeError) as error:
            return SendResult(0, describe(error))
        return SendResult(len(alerts), f"the mail server refused {', '.join(refused)}" if refused else "")
