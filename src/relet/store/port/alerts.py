"""Store methods for alert channels. The rules for all store methods are in `store.py`."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from relet.rules.monitoring.alert_destination import ChannelKind, Destination
from relet.rules.monitoring.alerts import AlertState
from relet.rules.monitoring.severity import Severity
from relet.runtime.clock import MINUTE, SECOND

BEAT_RECORD_US = 10 * SECOND
"""How often Celery's Beat records that it is alive."""
MAX_DELAY_US = 10 * MINUTE
"""The longest interval between two checks for problems to report to an alert channel.

If the next check is further away than this, the clock must have been set back, and the check runs at once.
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
    """When Relet next checks for problems to report to this alert channel.

    While a process has locked the channel to send alerts, this field holds the time at which the lock expires.
    """
    is_due: bool


class BeatRow(NamedTuple):
    """When the Beat of one Celery application was last alive."""

    name: str
    seen_at: int


class SilenceRow(NamedTuple):
    """An operator's request to send no alerts about one problem for a time."""

    problem: str
    until_at: int
    reason: str
    created_by: str
    created_at: int


class AlertPort(Protocol):
    """Store methods for alert channels. A process leases a channel first, so only one sends to it at a time."""

    def put_alert_channel(
        self, name: str, destination: Destination, severity: Severity, dashboard: str, by: str
    ) -> None:
        """Add an alert channel, such as Slack or email, or change its settings. Its ongoing and unsent alerts are kept."""
        ...

    def delete_alert_channel(self, name: str) -> bool:
        """Delete an alert channel, such as Slack or email, with its unsent alerts. Returns False if it does not exist."""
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

    def check_free_space(self) -> None:
        """Raise StoreFull if the database's disk is full, in an engine that can then still update its rows."""
        ...

    def save_alert_state(self, name: str, token: bytes, state: AlertState, delay_us: int) -> bool:
        """Save the state of an alert channel, such as email, and schedule the next check for alerts to send.

        The caller must have locked the channel by calling `claim_alert_channel` with the same `token`. Returns False if
        it has lost that lock.
        """
        ...

    def record_alert_attempt(self, name: str, error: str) -> None:
        """Record the result of sending a message to a channel. An empty `error` means that it was delivered."""
        ...

    def put_silence(self, problem: str, until_at: int, reason: str, by: str) -> None:
        """Silence the problem with this key, or replace its silence."""
        ...

    def delete_silence(self, problem: str) -> bool:
        """End a silence. Returns False if there is none."""
        ...

    def silences(self) -> list[SilenceRow]:
        """Return the silences that have not ended, sorted by problem."""
        ...

    def record_beat(self, name: str) -> None:
        """Record that the Beat of the Celery application with this name is alive."""
        ...

    def forget_beat(self, name: str) -> bool:
        """Delete the record of a Beat. Returns False if there is none."""
        ...

    def beats(self) -> list[BeatRow]:
        """Return every Beat that has run and was not forgotten, sorted by name."""
        ...
