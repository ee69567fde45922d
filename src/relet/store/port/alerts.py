"""The rows and time limits of alert channels."""

from __future__ import annotations

from typing import NamedTuple

from relet.rules.monitoring.alerts import ChannelKind, Severity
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
