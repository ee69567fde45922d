"""Store alert channels, their leases and their state."""

from __future__ import annotations

import msgspec

from relet.formats.envelope import key_of
from relet.formats.textsafe import storable
from relet.rules.monitoring.alerts import AlertState, Destination, Severity
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.port.alerts import MAX_DELAY_US, AlertChannelRow, BeatRow, SilenceRow


class AlertMethods(StoreMethods):
    """Store methods for alert channels. A process leases a channel first, so only one sends to it at a time."""

    @retry_transient
    def put_alert_channel(
        self, name: str, destination: Destination, severity: Severity, dashboard: str, by: str
    ) -> None:
        """Add an alert channel, such as Slack or email, or change its settings. Its ongoing and unsent alerts are kept."""
        with self._db.write() as tx:
            tx.run(
                "alert_channel_put",
                channel=name,
                kind=destination.kind,
                sends_to=destination.summary,
                destination=msgspec.json.encode(destination).decode(),
                severity=severity,
                dashboard=dashboard,
                by=storable(by),
            )

    @retry_transient
    def delete_alert_channel(self, name: str) -> bool:
        """Delete an alert channel, such as Slack or email, with its unsent alerts. Returns False if it does not exist."""
        with self._db.write() as tx:
            return tx.run("alert_channel_delete", channel=name) > 0

    def alert_channels(self) -> list[AlertChannelRow]:
        """Return all channels, sorted by name."""
        return [AlertChannelRow(*row) for row in self._read_rows("alert_channels", max_delay_us=MAX_DELAY_US)]

    def alert_destination(self, name: str) -> Destination | None:
        """Return a channel's credentials, or None if it does not exist or this connection lacks their encryption key."""
        rows = self._read_rows("alert_destination", channel=name)
        return msgspec.json.decode(rows[0][0], type=Destination) if rows and not key_of(rows[0][0]) else None

    @retry_transient
    def claim_alert_channel(self, name: str, token: bytes, hold_us: int) -> AlertState | None:
        """Lease an alert channel so that only the caller sends to it, and return the channel's state.

        `token` is a new random value that identifies the lease. Returns None if the channel is not due for a check.
        """
        with self._db.write() as tx:
            rows = tx.all("alert_channel_claim", channel=name, token=token, hold_us=hold_us, max_delay_us=MAX_DELAY_US)
        return msgspec.json.decode(rows[0][0], type=AlertState) if rows else None

    def check_free_space(self) -> None:
        """Raise StoreFull if the database's disk is full, in an engine that can then still update its rows.

        The default does nothing, because SQLite appends every change to its log, and so fails at any write.
        """

    @retry_transient
    def save_alert_state(self, name: str, token: bytes, state: AlertState, delay_us: int) -> bool:
        """Save a channel's state and schedule its next check. Return False if the lease `token` has been lost."""
        text = msgspec.json.encode(state).decode()
        with self._db.write() as tx:
            return (
                tx.run("alert_state_save", channel=name, token=token, state=text, delay_us=min(delay_us, MAX_DELAY_US))
                > 0
            )

    @retry_transient
    def record_alert_attempt(self, name: str, error: str) -> None:
        """Record the result of sending a message to a channel. An empty `error` means that it was delivered."""
        with self._db.write() as tx:
            tx.run("alert_attempt_record", channel=name, error=storable(error))

    @retry_transient
    def put_silence(self, problem: str, until_at: int, reason: str, by: str) -> None:
        """Silence the problem with this key, or replace its silence."""
        with self._db.write() as tx:
            tx.run("silence_prune")
            tx.run("silence_put", key=problem, until_at=until_at, reason=storable(reason), by=storable(by))

    @retry_transient
    def delete_silence(self, problem: str) -> bool:
        """End a silence. Returns False if there is none."""
        with self._db.write() as tx:
            return tx.run("silence_delete", key=problem) > 0

    def silences(self) -> list[SilenceRow]:
        """Return the silences that have not ended, sorted by problem."""
        return [SilenceRow(*row) for row in self._read_rows("silences")]

    def record_beat(self, name: str) -> None:
        """Record that the Beat of the Celery application with this name is alive."""
        self._write_one("beat_put", beat=name)

    def forget_beat(self, name: str) -> bool:
        """Delete the record of a Beat. Returns False if there is none."""
        return self._write_one("beat_delete", beat=name) > 0

    def beats(self) -> list[BeatRow]:
        """Return every Beat that has run and was not forgotten, sorted by name."""
        return [BeatRow(*row) for row in self._read_rows("beats")]
