"""Check for problems periodically, and send alerts about them. Workers and `relet web` do this in the background."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing

from relet.formats.textsafe import describe
from relet.runtime.clock import SECOND, Clock
from relet.runtime.events import Emitter
from relet.runtime.threads import Thread
from relet.settings import Settings
from relet.store.external_tx.application import ApplicationDatabase
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store


class SendAlerts:
    """Check for problems and send alerts, whenever an alert channel such as email is due for a check.

    This runs in its own thread with its own connection, so that a slow mail server cannot delay other maintenance.
    """

    name = "send alerts"
    every_us = 5 * SECOND

    def __init__(
        self,
        open_store: Callable[[], Store],
        settings: Settings,
        clock: Clock,
        emit: Emitter,
        *,
        polls: bool = False,
        databases: Sequence[ApplicationDatabase] = (),
    ) -> None:
        """Set up the maintenance task that sends alerts.

        In a worker, the task runs whenever the store reports that it is time to check for alerts. Other processes pass
        `polls=True`, which makes the task run on its own timer. They also pass the app's `databases`, to find an outbox
        that no worker relays.
        """
        self.runs_when = None if polls else PendingWork.ALERTS
        self._open_store = open_store
        self._settings = settings
        self._clock = clock
        self._emit = emit
        self._databases = databases
        self._thread: Thread | None = None

    def run(self, store: Store) -> int | None:
        is_sending = self._thread is not None and self._thread.is_alive()
        if (
            not is_sending
            and any(channel.is_due for channel in store.alert_channels())
            and not store.insights.is_copy()
        ):
            self._thread = Thread(target=self._send, name="relet-alerts", daemon=True)
            self._thread.start()
        return None

    def _send(self) -> None:
        # Imported here so that a worker without alert channels never loads the problem detection code.
        from relet.maintain.alert_round import AlertRound

        try:
            with closing(self._open_store()) as store:
                AlertRound(store, self._settings, self._clock, self._emit, self._databases).run()
        except Exception as error:  # noqa: BLE001  the channels become due again, so the next round retries
            self._emit("alerts.check_failed", error=describe(error))
