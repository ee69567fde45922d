"""The records of alert channels and silences, and of the Celery Beats that alerts watch."""

from __future__ import annotations

from datetime import datetime

from relet.formats.moment import from_at
from relet.records.record import Record, RedactedText
from relet.rules.monitoring.alerts import ChannelKind, Severity
from relet.store.port.alerts import AlertChannelRow, BeatRow, SilenceRow


class AlertChannel(Record, frozen=True):
    """One channel that alerts are sent to. Its URL and credentials are never shown."""

    name: str
    kind: ChannelKind
    sends_to: str
    """The recipients of an e-mail channel, or the host name of another service."""
    severity: Severity
    """The minimum severity that a problem must have to be sent to this channel."""
    dashboard: str
    """The URL of the Relet dashboard, used for the links in alerts."""
    delivered_at: datetime | None
    """The time of the last successful delivery."""
    failing_since: datetime | None
    error: RedactedText
    """The error of the last message. Empty if that message was delivered."""
    changed_by: RedactedText
    changed_at: datetime

    @classmethod
    def of(cls, row: AlertChannelRow) -> AlertChannel:
        """Build the record from a store row."""
        return cls._from(row)


class Silence(Record, frozen=True):
    """An operator's request to send no alerts about one problem for a time."""

    problem: str
    """The problem's key, such as "breaker_open:stripe"."""
    until: datetime
    reason: RedactedText
    created_by: RedactedText
    created_at: datetime

    @classmethod
    def of(cls, row: SilenceRow) -> Silence:
        """Build the record from a store row."""
        return cls._from(row, until=from_at(row.until_at))


class Beat(Record, frozen=True):
    """The Beat process of one Celery application."""

    name: str
    """The name of the Celery application."""
    seen_at: datetime

    @classmethod
    def of(cls, row: BeatRow) -> Beat:
        """Build the record from a store row."""
        return cls._from(row)
