"""Validate the destination of alerts, such as a URL or a mail server.

Errors never quote a secret. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Literal
from urllib.parse import unquote, urlsplit

import msgspec

from relet.errors import UsageError
from relet.formats.textsafe import shown
from relet.rules.webhooks.webhook import url_problem

ChannelKind = Literal["slack", "teams", "email", "pagerduty"]

PAGERDUTY_URL = "https://events.pagerduty.com/v2/enqueue"
DEFAULT_DASHBOARD = "http://localhost:8700"
OVERVIEW_PATH = "/admin/workers"
PLAIN_SMTP = "smtp+insecure"
SMTP_PORTS = {"smtp": 587, "smtps": 465, PLAIN_SMTP: 25}
"""The default port for each URL scheme of a mail server.

`smtp` uses STARTTLS, `smtps` uses TLS from the start, and `smtp+insecure` uses no encryption.
"""

_MAILBOX = re.compile(r"[\w.+'=-]+@[\w.-]+", re.ASCII)
_ROUTING_KEY = re.compile(r"[A-Za-z0-9]{32}")


class Destination(msgspec.Struct, frozen=True):
    """The address and credentials of an alert channel."""

    kind: ChannelKind
    url: str
    routing_key: str = ""
    sender: str = ""
    recipients: tuple[str, ...] = ()

    @property
    def summary(self) -> str:
        """The recipients or the service's host name, without any secret."""
        return ", ".join(self.recipients) or urlsplit(self.url).hostname or ""

    def without_secrets(self, text: str) -> str:
        """Mask this alert destination's secrets in `text`, which is a reply from a service such as Slack.

        Such a reply may quote the request, including its credentials.
        """
        parts = urlsplit(self.url)
        in_path = re.findall(r"[^/?&=]{12,}", f"{parts.path}?{parts.query}")
        for secret in filter(None, (self.routing_key, unquote(parts.password or ""), *in_path)):
            text = text.replace(secret, "***")
        return text


def destination_of(kind: ChannelKind, secret: str, to: Sequence[str], sender: str, events_url: str) -> Destination:
    """Validate the settings of an alert channel, and return where its alerts are sent. Raises UsageError.

    `secret` is the URL of the chat webhook or of the mail server, or the PagerDuty integration key.
    """
    secret = secret.strip()
    if kind != "email" and (to or sender):
        raise UsageError(f"Only an e-mail channel has recipients and a sender. Leave them out for {kind}.")
    if kind != "pagerduty" and events_url:
        raise UsageError(f"Only a PagerDuty channel has an events URL. Leave it out for {kind}.")
    if kind in ("slack", "teams"):
        return Destination(kind, _checked_url("webhook URL", secret))
    if kind == "email":
        if not to:
            raise UsageError("An e-mail channel needs a recipient. Name at least one address to send to.")
        recipients = tuple(_checked_mailbox(mailbox) for text in to for mailbox in text.split(","))
        return Destination(
            kind, _checked_mail_server(secret), "", _checked_mailbox(sender or recipients[0]), recipients
        )
    if not _ROUTING_KEY.fullmatch(secret):
        raise UsageError(
            "A PagerDuty integration key has 32 letters and digits. Copy it from the service's Events API v2 integration."
        )
    return Destination(kind, _checked_url("events URL", events_url or PAGERDUTY_URL), secret)


def checked_dashboard(url: str) -> str:
    """Validate and return the base URL of Relet's dashboard, to which alerts link.

    If the user gave the URL of the dashboard's overview page instead, the page's path is removed.
    """
    return _checked_url("dashboard address", url.strip()).partition("?")[0].rstrip("/").removesuffix(OVERVIEW_PATH)


def _checked_url(url_label: str, url: str) -> str:
    if reason := url_problem(url):
        raise UsageError(f"The {url_label} cannot be used: {reason}.")
    return url


def _checked_mailbox(text: str) -> str:
    if not _MAILBOX.fullmatch(text.strip()):
        raise UsageError(f"{shown(text)} is not an e-mail address. Write it like ops@example.com.")
    return text.strip()


def _checked_mail_server(url: str) -> str:
    invalid = UsageError(
        "The mail server's URL cannot be used. Write it like smtp://mail.example.com:587, and percent-encode any special "
        f"characters in its user name and password. The schemes are {', '.join(SMTP_PORTS)}."
    )
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        raise invalid from None
    has_extras = parts.path.strip("/") or parts.query or parts.fragment
    if parts.scheme not in SMTP_PORTS or not parts.hostname or port == 0 or has_extras:
        raise invalid
    if parts.scheme == PLAIN_SMTP and parts.username:
        raise UsageError(
            f"The URL scheme {PLAIN_SMTP} would send the password unencrypted. To sign in to the mail server, use a "
            "URL that begins with smtp:// or smtps://."
        )
    return url
