"""Notify alert channels, such as email, of the problems that have begun or ended since their last notification."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from relet.errors import StoreError
from relet.operations.problems.find import CurrentAlerts
from relet.operations.problems.snapshot import read_snapshot
from relet.outbound.alerts import AlertSender, Source, can_send
from relet.rules.monitoring.alerts import AlertState
from relet.runtime.clock import MINUTE, SECOND, Clock, Ids
from relet.runtime.events import Emitter
from relet.runtime.forksafe import cached_property
from relet.settings import Settings
from relet.store.external_tx.application import ApplicationDatabase
from relet.store.port.alerts import AlertChannelRow
from relet.store.port.store import Store

CHECK_INTERVAL_US = 15 * SECOND
HOLD_US = 2 * MINUTE
"""How long a process locks a channel to send one message. If the process dies, the lock expires after this time."""
MAX_RETRY_US = 2 * MINUTE
COUNT_CAP = 10_000


class AlertRound:
    """Sends pending alerts to the channels. Several processes may safely do this at once."""

    def __init__(
        self,
        store: Store,
        settings: Settings,
        clock: Clock,
        emit: Emitter,
        databases: Sequence[ApplicationDatabase] = (),
    ) -> None:
        """Prepare to send alerts, using the database connection `store`.

        Do not share that connection with other code. This turns off decryption on it, so that the encrypted errors of
        jobs stay encrypted in alerts.
        """
        self._store = store
        self._settings = settings
        self._clock = clock
        self._emit = emit
        self._databases = databases
        self._token = Ids(clock).session()
        if store.encryption is not None:
            store.encryption.concealing = True

    def run(self) -> None:
        """Send alerts to each due channel. Failing channels come last, so that their timeouts delay no others."""
        for channel in sorted(self._store.alert_channels(), key=lambda channel: bool(channel.error)):
            if channel.is_due and can_send(channel.kind):
                self._serve(channel)

    def _serve(self, channel: AlertChannelRow) -> None:
        store = self._store
        destination = store.alert_destination(channel.name)
        if destination is None or (state := store.claim_alert_channel(channel.name, self._token, HOLD_US)) is None:
            return
        now = store.now()
        state.observe(self._current.alerts, self._current.ongoing(state.announced), channel.severity, now)
        source = Source(store.insights.origin(), channel.dashboard)
        sender = AlertSender(destination, source, self._settings, self._clock)
        delay_us = self._send_unsent(channel, state, sender, now)
        store.save_alert_state(channel.name, self._token, state, delay_us)

    @cached_property
    def _current(self) -> CurrentAlerts:
        # Workers that have exited leave their last runs uncounted, and those show that the work has moved.
        # A failure to count them must not stop the alerts. The workers' maintenance reports it.
        with suppress(StoreError):
            self._store.count_ends(COUNT_CAP)
        settings = self._settings
        return CurrentAlerts(
            read_snapshot(
                self._store, settings.url, COUNT_CAP, alert_after_us=settings.alert_after_us, databases=self._databases
            )
        )

    def _send_unsent(self, channel: AlertChannelRow, state: AlertState, sender: AlertSender, now: int) -> int:
        """Send the pending alerts of one channel in order. Return the delay until its next check.

        Sending stops at the first failure. The channel's state is saved before each message. If another process has
        taken over the channel, that save is refused and sending stops too.
        """
        while state.unsent and self._store.save_alert_state(channel.name, self._token, state, HOLD_US):
            result = sender.send(state.unsent)
            self._store.record_alert_attempt(channel.name, result.error)
            if result.error:
                self._emit("alerts.send_failed", channel=channel.name, error=result.error)
            if not result.accepted:
                failing_us = now - (channel.failing_since or now)
                return max(CHECK_INTERVAL_US, min(failing_us, MAX_RETRY_US), result.retry_after_us)
            del state.unsent[: result.accepted]
        return CHECK_INTERVAL_US
