"""Decide which alerts and "resolved" messages to send to a channel, given the current problems.

The destination of a channel, such as a URL or a mail server, is validated here too. Those errors never quote a secret.
This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Literal
from urllib.parse import unquote, urlsplit

import msgspec
from msgspec.structs import replace

from relet.errors import UsageError
from relet.formats.textsafe import shown
from relet.rules.webhooks.webhook import url_problem
from relet.runtime.clock import HOUR, MINUTE, SECOND

DEFAULT_ALERT_AFTER_US = 5 * MINUTE
"""The default of the setting `alert_after`."""
CONFIRM_US = 30 * SECOND
"""How long the checks must keep finding a problem before its alert is sent, so that no single reading sends one."""
RECOVER_AFTER_US = MINUTE
RECOVER_FLAPPING_AFTER_US = 30 * MINUTE
"""How long a flapping problem must stay away before it is reported as resolved.

A problem is flapping if it came back within an hour of being resolved.
"""
MAX_ALERTS_PER_HOUR = 20
"""The hourly limit on alerts. It applies per severity, so that a flood of warnings cannot block a critical alert."""
MAX_UNSENT = 200
GROWTH_FACTOR = 10
"""An open alert is sent again when its count has grown by this factor."""
FLOOD_KEY = "too_many_alerts"

Severity = Literal["critical", "warning", "info"]
"""How urgent a problem is.

"critical" means that work has stopped, "warning" that some work is failing or held up, and "info" that an operator
should know about something that is not urgent.
"""

RANKS: dict[Severity, int] = {"critical": 0, "warning": 1, "info": 2}
"""The sort key that puts the most serious problem first."""


class Alert(msgspec.Struct, frozen=True):
    """A notification that a problem has begun or ended. It has the same fields as `ProblemInfo`."""

    key: str
    severity: Severity
    what: str
    next: str
    page: str
    since_at: int
    effects: tuple[str, ...] = ()
    noticed_at: int = 0
    """The time at which the health check raised this alert. It tells apart repeated alerts about the same problem."""
    ended_at: int | None = None
    """The time at which the problem was first seen to be gone. If set, this is a "resolved" message."""
    reduced_to: Severity | None = None
    """The new, lower severity, if the problem still exists but has become too minor for an alert.

    Such a problem is reported as resolved.
    """
    covers: tuple[str, ...] = ()
    """The keys of other problems that keep this alert open if they outlast it, instead of raising their own."""
    count: int = 0
    """The number of failed jobs, or 0 for another problem. An open alert keeps the lowest count since its last message."""


class AlertState(msgspec.Struct):
    """The sent and unsent alerts of one alert channel, such as a Slack chat. Stored as JSON."""

    first_seen: dict[str, int] = {}
    """The problems for which no alert has been sent yet, as {problem key: time when it was first seen}."""
    announced: dict[str, Alert] = {}
    recovered: dict[str, int] = {}
    """When each problem was last reported as resolved, by problem key. See `RECOVER_FLAPPING_AFTER_US`."""
    recent: list[tuple[int, Severity]] = []
    """The time and severity of each alert of the last hour."""
    unsent: list[Alert] = []
    """The alerts and "resolved" messages that have not been delivered to the channel yet, in order."""

    def observe(self, problems: Sequence[Alert], ongoing: Collection[str], threshold: Severity, now: int) -> None:
        """Queue an alert for each new problem, and a "resolved" message for each problem that has gone.

        - `problems`: the current problems, most urgent first. A problem gets another alert if it becomes critical, or
          if its count grows tenfold.
        - `ongoing`: the keys of problems that may still exist although `problems` does not list them. They get no
          "resolved" message.
        - `threshold`: the lowest severity to report. A problem that drops below it counts as resolved, and is reported
          again if it gets worse.
        """
        if len(self.unsent) >= MAX_UNSENT:
            return
        self.recent = [(at, severity) for at, severity in self.recent if 0 <= now - at < HOUR]
        self.recovered = {key: at for key, at in self.recovered.items() if now - at < HOUR or key in self.announced}
        wanted = [problem for problem in problems if RANKS[problem.severity] <= RANKS[threshold]]
        covering = self._covering_alerts(wanted)
        present = {*ongoing, *(problem.key for problem in wanted)}
        present |= {covering[problem.key] for problem in wanted if problem.key in covering}
        wanted = [problem for problem in wanted if problem.key not in covering]
        if held_back := self._announce_new(wanted, now):
            present.add(FLOOD_KEY)
            what = f"more than {MAX_ALERTS_PER_HOUR} problems began within an hour, so further alerts are delayed"
            flood = Alert(FLOOD_KEY, held_back[0].severity, what, "relet status", "", now)
            if self._needs_alert(flood):
                self._announce(flood)
        self._recover_absent(present, {problem.key: problem.severity for problem in problems}, now)

    def _covering_alerts(self, problems: Sequence[Alert]) -> dict[str, str]:
        """Update what the open alerts cover and count, and return the alert's key for each covered problem."""
        for problem in problems:
            if earlier := self.announced.get(problem.key):
                count = min(filter(None, (earlier.count, problem.count)), default=0)
                self.announced[problem.key] = replace(earlier, covers=problem.covers, count=count)
        return {key: alert.key for alert in self.announced.values() for key in alert.covers}

    def _announce_new(self, problems: Sequence[Alert], now: int) -> list[Alert]:
        """Queue alerts for new problems, once they have lasted for `CONFIRM_US`.

        Returns the problems that got no alert because the maximum number of alerts per hour was reached.
        """
        new = [problem for problem in problems if self._needs_alert(problem)]
        self.first_seen = {problem.key: min(now, self.first_seen.get(problem.key, now)) for problem in new}
        held_back: list[Alert] = []
        for problem in new:
            if now - self.first_seen[problem.key] < CONFIRM_US:
                continue
            if sum(severity == problem.severity for _, severity in self.recent) >= MAX_ALERTS_PER_HOUR:
                held_back.append(problem)
            else:
                self.recent.append((now, problem.severity))
                self._announce(problem)
        return held_back

    def _needs_alert(self, problem: Alert) -> bool:
        """Return whether this problem needs an alert: none was sent for it yet, or it has become much worse."""
        earlier = self.announced.get(problem.key)
        if earlier is None or (problem.severity == "critical" and earlier.severity != "critical"):
            return True
        return problem.count >= GROWTH_FACTOR * earlier.count > 0

    def _announce(self, alert: Alert) -> None:
        self.first_seen.pop(alert.key, None)
        self.announced[alert.key] = alert
        self.unsent.append(alert)

    def _recover_absent(self, present: Collection[str], severities: Mapping[str, Severity], now: int) -> None:
        for key, alert in list(self.announced.items()):
            if key in present:
                self.announced[key] = replace(alert, ended_at=None)
            # Record when the problem disappeared. Overwrite a future time, which means that the clock was set back.
            elif alert.ended_at is None or alert.ended_at > now:
                self.announced[key] = replace(alert, ended_at=now)
            elif now - alert.ended_at >= (RECOVER_FLAPPING_AFTER_US if key in self.recovered else RECOVER_AFTER_US):
                self.recovered[key] = now
                self.unsent.append(replace(self.announced.pop(key), reduced_to=severities.get(key)))


# ── Destinations ──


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
        """Mask this destination's secrets in a service's reply, which may quote the request."""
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
    """Validate and return the dashboard's base URL, to which alerts link. The path of the overview page is removed."""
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
