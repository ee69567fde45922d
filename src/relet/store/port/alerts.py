"""Store methods for alert channels. The rules for all store methods are in `store.py`."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from relet.job.alert_destination import ChannelKind, Destination
from relet.job.alerts import AlertState
from relet.job.severity import Severity
from relet.runtime.clock import MINUTE

MAX_DELAY_US = 10 * MINUTE
"""The longest time until an alert channel next checks for problems to report.

A check that is scheduled even later means that the clock was set back, so that check runs now.
"""


class AlertChannelRow(NamedTuple):
    """An alert channel, without its credentials."""

    name: str
    kind: ChannelKind
    sends_to: str
    severity: Severity
    dashboard: str
    changed_by: str
    changed_at: int
    delivered_at: int | None
    failing_since: int | None
    error: str
    next_at: int
    """The time of the alert channel's next check for problems. While the channel is leased, the lease's end."""
    is_due: bool


class AlertPort(Protocol):
    """Store methods for alert channels. A process leases a channel first, so only one sends to it at a time."""

    def put_alert_channel(
        self, name: str, destination: Destination, severity: Severity, dashboard: str, by: str
    ) -> None:
        """Add a channel or change its settings. A changed channel keeps its open and unsent alerts."""
        ...

    def delete_alert_channel(self, name: str) -> bool:
        """Delete a channel with its unsent alerts. Returns False if it does not exist."""
        ...

    def alert_channels(self) -> list[AlertChannelRow]:
        """Return all channels, sorted by name."""
        ...

    def alert_destination(self, name: str) -> Destination | None:
        """Return a channel's credentials, or None if it does not exist or this connection lacks their encryption key."""
        ...

    def claim_alert_channel(self, name: str, token: bytes, hold_us: int) -> AlertState | None:
        """Lease an alert channel so that only the caller sends to it, and return the channel's state.

        `token` is a new random value that identifies the lease. Returns None if the channel is not due for a check.
        """
        ...

    def save_alert_state(self, name: str, token: bytes, state: AlertState, delay_us: int) -> bool:
        """Save an alert channel's state and schedule its next check. Returns False if the lease `token` was lost."""
        ...

    def record_alert_attempt(self, name: str, error: str) -> None:
        """Record the result of sending a message to a channel. An empty `error` means that it was delivered."""
        ...
