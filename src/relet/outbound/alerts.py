"""Format alerts and send them to a channel, one message at a time.

The formats are those of Slack's and Microsoft Teams' webhooks, e-mail, and PagerDuty's Events API v2. A mail server's
IP address must be public or explicitly allowed. The same rule applies to webhook receivers.
"""

from __future__ import annotations

import asyncio
import html
import json
import re
import smtplib
import socket
import ssl
from collections.abc import Sequence
from contextlib import closing, suppress
from email.message import EmailMessage
from email.utils import format_datetime
from hashlib import sha256
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import unquote, urlsplit

import msgspec

from relet.formats.duration import format_us
from relet.formats.moment import from_at
from relet.formats.redact import redact
from relet.formats.textsafe import clip, describe, one_line
from relet.rules.monitoring.alerts import OVERVIEW_PATH, PLAIN_SMTP, SMTP_PORTS, Alert, Destination
from relet.rules.webhooks.webhook import Unreachable, allowed_addresses
from relet.runtime.clock import SECOND, Clock
from relet.runtime.forksafe import cached_property

if TYPE_CHECKING:
    from relet.outbound.http_post import WebhookPoster
    from relet.settings import Settings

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

    def __init__(self, destination: Destination, source: Source, settings: Settings, clock: Clock) -> None:
        self._destination = destination
        self._source = source
        self._allowed = settings.webhook_allow
        self._proxy = settings.webhook_proxy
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
        reply = asyncio.run(self._poster.send(self._destination.url, headers, msgspec.json.encode(body), self._proxy))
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


# ── Message formats ──


CHAT_CHARS = 2_000
"""The maximum length of a chat message.

It is the limit of Discord's Slack-compatible endpoint, which is the lowest among the supported services.
"""
TEAMS_BYTES = 20_000
"""The maximum size of a card's body. Teams refuses a message of about 28 KB, including what it adds itself."""
_TEAMS_COLOURS = {"Critical": "attention", "Warning": "warning", "Info": "default", "Resolved": "good"}
_TEXT_CHARS = 400
_EFFECT_CHARS = 120
_MENTION = re.compile(r"(?<!\w)@(?=\w)")


class Source(NamedTuple):
    """The deployment that alerts come from."""

    store_id: str
    dashboard: str

    @property
    def name(self) -> str:
        """The dashboard's host name. It tells the readers of an alert which deployment sent it."""
        return urlsplit(self.dashboard).hostname or ""

    def link(self, alert: Alert) -> str:
        """Return the address of the page about the alert's problem."""
        return f"{self.dashboard}{OVERVIEW_PATH}{alert.page}"


def chat_message(alerts: Sequence[Alert], source: Source) -> tuple[dict[str, Any], int]:
    """Build one chat message from as many of the alerts as fit. Return the message and the number of alerts in it.

    The message is plain `text` without Slack's rich "blocks", because other services with Slack-compatible webhooks do
    not support those.
    """
    text = _chat_entry(alerts[0], source)
    count = 1
    while count < len(alerts) and len(longer := f"{text}\n\n{_chat_entry(alerts[count], source)}") <= CHAT_CHARS:
        text = longer
        count += 1
    return {"text": text}, count


def _chat_entry(alert: Alert, source: Source) -> str:
    link = f"\n<{source.link(alert)}|Open on {source.name}>"
    text = "\n".join((f"*{_label(alert)}:* {_shorten(alert.what)}", *_details(alert)))
    # Keep error texts from turning into links or mentions in the chat.
    # In services other than Slack, a zero-width space keeps "@channel" from notifying everyone.
    escaped = _MENTION.sub("@\u200b", html.escape(text, quote=False))
    return _shorten(escaped, max(_TEXT_CHARS, CHAT_CHARS - len(link))) + link


def teams_message(alerts: Sequence[Alert], source: Source) -> tuple[dict[str, Any], int]:
    """Build one Adaptive Card from as many of the alerts as fit. Return the message and the number of alerts in it."""
    body = [_teams_entry(alerts[0], source)]
    for alert in alerts[1:]:
        if len(json.dumps(longer := [*body, _teams_entry(alert, source)])) > TEAMS_BYTES:
            break
        body = longer
    schema = "http://adaptivecards.io/schemas/adaptive-card.json"
    card = {"$schema": schema, "type": "AdaptiveCard", "version": "1.2", "body": body}
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": None, "content": card}
    return {"type": "message", "attachments": [attachment]}, len(body)


def _teams_entry(alert: Alert, source: Source) -> dict[str, Any]:
    def line(text: str, **style: str) -> dict[str, Any]:
        # Unlike a TextBlock, a TextRun is not read as Markdown, so an error's text cannot add a link.
        return {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": text, **style}]}

    label = _label(alert)
    headline = line(f"{label}: {_shorten(alert.what)}", weight="bolder", color=_TEAMS_COLOURS[label])
    link = {"type": "Action.OpenUrl", "title": f"Open on {source.name}", "url": source.link(alert)}
    items = [headline, *map(line, _details(alert)), {"type": "ActionSet", "actions": [link]}]
    return {"type": "Container", "separator": True, "items": items}


def email_message(alerts: Sequence[Alert], source: Source, destination: Destination, now: int) -> EmailMessage:
    """Build one e-mail that contains all the alerts. Sending the same alerts again uses the same Message-ID."""
    headline = next((alert for alert in alerts if alert.ended_at is None), alerts[0])
    more = f" (and {len(alerts) - 1} more)" if len(alerts) > 1 else ""
    message = EmailMessage()
    message["Subject"] = f"[Relet {source.name}] {_label(headline)}: {_shorten(headline.what, _EFFECT_CHARS)}{more}"
    message["From"] = destination.sender
    message["To"] = ", ".join(destination.recipients)
    message["Date"] = format_datetime(from_at(now))
    message["Message-ID"] = f"<{_digest(source, repr(alerts))}@{destination.sender.partition('@')[2]}>"
    message["Auto-Submitted"] = "auto-generated"  # RFC 3834: this prevents out-of-office replies.
    entries = ((f"{_label(alert)}: {_shorten(alert.what)}", *_details(alert), source.link(alert)) for alert in alerts)
    message.set_content("\n\n".join(map("\n".join, entries)), cte="quoted-printable")
    return message


def pagerduty_event(alert: Alert, source: Source, destination: Destination) -> dict[str, Any]:
    """Return the event that triggers or resolves the problem's alert.

    PagerDuty matches events by `dedup_key`, so a warning that becomes critical stays one alert.
    """
    event = {"routing_key": destination.routing_key, "dedup_key": f"relet-{_digest(source, alert.key)}"}
    if alert.ended_at is not None:
        return {**event, "event_action": "resolve"}
    return {
        **event,
        "event_action": "trigger",
        "payload": {
            "summary": _shorten(alert.what),
            "source": source.name,
            "severity": alert.severity,
            "timestamp": from_at(alert.since_at).isoformat(timespec="seconds"),
            "class": alert.key.partition(":")[0],
            "custom_details": {"problem": alert.key, "next_step": alert.next, "effects": alert.effects},
        },
        "client": "Relet",
        "client_url": source.dashboard + OVERVIEW_PATH,
        "links": [{"href": source.link(alert), "text": "Open in the dashboard"}],
    }


def _label(alert: Alert) -> str:
    return alert.severity.capitalize() if alert.ended_at is None else "Resolved"


def _details(alert: Alert) -> list[str]:
    if alert.ended_at is not None:
        remains = f" It is still listed, with the lower severity {alert.reduced_to}." if alert.reduced_to else ""
        return [f"It lasted {format_us(max(0, alert.ended_at - alert.since_at))}.{remains}"]
    effects = [f"- {_shorten(effect, _EFFECT_CHARS)}" for effect in alert.effects]
    return [*effects, f"Since: {from_at(alert.since_at):%Y-%m-%d %H:%M:%S} UTC", f"Next: {_shorten(alert.next)}"]


def _shorten(text: str, limit: int = _TEXT_CHARS) -> str:
    return text if len(text) <= limit else f"{text[: limit - 1]}…"


def _digest(source: Source, text: str) -> str:
    return sha256(f"{source.store_id} {text}".encode()).hexdigest()[:32]


# ── E-mail ──


def send_email(url: str, message: EmailMessage, allowed: Sequence[str], timeout_s: float) -> list[str]:
    """Send an e-mail, and return the recipients that the server refused, if it accepted only some of them.

    Raises Unreachable if the server's address is not allowed. Raises OSError, which includes SMTP and TLS errors, if
    sending fails.
    """
    parts = urlsplit(url)
    address = (parts.hostname or "", parts.port or SMTP_PORTS[parts.scheme])
    with closing(_Connection(address, allowed, timeout_s, starts_encrypted=parts.scheme == "smtps")) as server:
        if parts.scheme == "smtp":
            server.ehlo_or_helo_if_needed()
            if not server.has_extn("starttls"):
                raise smtplib.SMTPException(
                    "the mail server offers no STARTTLS encryption; to send unencrypted, begin its URL with "
                    f"{PLAIN_SMTP}://"
                )
            server.starttls(context=ssl.create_default_context())
        if parts.username:
            server.login(unquote(parts.username), unquote(parts.password or ""))
        refused = server.send_message(message)
        # Ignore an error in disconnecting, or the caller would resend a message that the server has accepted.
        with suppress(OSError):
            server.quit()
    return sorted(refused)


class _Connection(smtplib.SMTP):
    """An SMTP connection that resolves the server's name and connects only if its IP address is allowed."""

    def __init__(
        self, address: tuple[str, int], allowed: Sequence[str], timeout_s: float, *, starts_encrypted: bool
    ) -> None:
        self._allowed = allowed
        self._starts_encrypted = starts_encrypted
        super().__init__(*address, timeout=timeout_s)

    def _get_socket(self, host: str, port: int, timeout: float) -> socket.socket:
        """Connect to an allowed address of the server, using TLS from the start if configured.

        This overrides a private method of `smtplib.SMTP`, as `smtplib.SMTP_SSL` does too.
        """
        plain = self._connect_to_allowed_address(host, port, timeout)
        return (
            ssl.create_default_context().wrap_socket(plain, server_hostname=host) if self._starts_encrypted else plain
        )

    def _connect_to_allowed_address(self, host: str, port: int, timeout: float) -> socket.socket:
        resolved = [str(row[4][0]) for row in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        *others, last = allowed_addresses(host, resolved, self._allowed)
        for address in others:
            with suppress(OSError):
                return socket.create_connection((address, port), timeout)
        return socket.create_connection((last, port), timeout)
