"""Format alerts for the webhooks of Slack and Microsoft Teams, for e-mail, and for PagerDuty's Events API v2."""

from __future__ import annotations

import html
import json
import re
from collections.abc import Sequence
from email.message import EmailMessage
from email.utils import format_datetime
from hashlib import sha256
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from relet.formats.duration import format_us
from relet.formats.moment import from_at
from relet.rules.monitoring.alert_destination import OVERVIEW_PATH, Destination
from relet.rules.monitoring.alerts import Alert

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
