"""`app.alerts`: the chat, e-mail and PagerDuty channels that are told when a problem begins and ends."""

from __future__ import annotations

from collections.abc import Iterable

from relet.app.base import AdminNamespace
from relet.job.alert_destination import ChannelKind
from relet.job.severity import Severity
from relet.operations import alerts
from relet.operations.python import run_operation
from relet.records.alerts import AlertChannel


class Alerts(AdminNamespace):
    """`app.alerts`: the channels that are told when a problem begins and ends."""

    def add(
        self,
        kind: ChannelKind,
        secret: str,
        *,
        name: str = "",
        severity: Severity = "warning",
        dashboard: str | None = None,
        to: str | Iterable[str] = (),
        sender: str = "",
        events_url: str = "",
        by: str = "",
    ) -> AlertChannel:
        """Add a "slack", "email" or "pagerduty" channel, or replace the one with this name (by default, its kind).

        `secret` is the chat webhook's URL, the mail server's URL, or PagerDuty's integration key. `severity` is the least
        serious level to send, and `dashboard` the web server's address for links. E-mail goes `to` the recipients from
        `sender`. `events_url` selects another PagerDuty region. Raises UsageError.
        """
        return run_operation(
            self._app,
            alerts.put,
            by,
            name=name or kind,
            kind=kind,
            secret=secret,
            severity=severity,
            dashboard=dashboard,
            to=[to] if isinstance(to, str) else [*to],
            sender=sender,
            events_url=events_url,
        )

    def test(self, name: str, *, by: str = "") -> AlertChannel:
        """Send a test alert to a channel now. Raises Refused if it is not delivered, or NotFound."""
        return run_operation(self._app, alerts.test, by, name=name)

    def delete(self, name: str, *, by: str = "") -> AlertChannel:
        """Delete a channel. Raises NotFound."""
        return run_operation(self._app, alerts.delete, by, name=name)

    def list(self) -> list[AlertChannel]:
        """List the channels, with the result of the last message to each."""
        return run_operation(self._app, alerts.ls).channels
