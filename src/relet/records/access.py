"""Records for API tokens, audit log entries and encryption keys. None of them contains a secret."""

from __future__ import annotations

from datetime import datetime
from uuid import UUID

from relet.records.record import Record, RedactedText, Value, decode_value
from relet.store.port.access import AuditRow, TokenRow


class TokenInfo(Record, frozen=True):
    """An API token without its secret, as listed by `relet tokens ls`."""

    id: str
    name: str
    role: str
    scopes: tuple[str, ...]
    """Name patterns for the API calls that the token may make, such as "jobs.*"."""
    created_by: str
    created_at: datetime
    expires_at: datetime | None
    revoked_by: str | None
    revoked_at: datetime | None
    used_at: datetime | None
    """The time at which the token was last used, to the minute."""

    @classmethod
    def of(cls, row: TokenRow) -> TokenInfo:
        """Build the record from a store row."""
        return cls._from(row)


class AuditEntry(Record, frozen=True):
    """One entry of the audit log."""

    id: UUID
    at: datetime
    who: RedactedText
    role: str
    via: str
    """How the user was identified: "token", "browser", "open" (sign-in is turned off), "python", "cli" or "mcp"."""
    act: str
    """The name of the action, such as "queues.pause"."""
    subject: str
    """The object that was changed, such as the queue "mail"."""
    asked: Value
    """The parameters of the command or API call that this entry records."""
    reason: RedactedText
    done: int | None
    """The number of items, such as jobs, that the recorded action changed."""
    was: Value
    """The object's state before the change, if it was recorded."""
    became: Value
    """The object's state after the change, if it was recorded."""
    outcome: RedactedText | None
    """The outcome: "done", or the reason why the action failed. Null if the outcome is unknown."""

    @classmethod
    def of(cls, row: AuditRow) -> AuditEntry:
        """Build the record from a store row."""
        return cls._from(row, asked=decode_value(row.asked), was=decode_value(row.was), became=decode_value(row.became))


class EncryptionKey(Record, frozen=True):
    """One encryption key, and the number of stored values that are encrypted with it."""

    id: str
    """The key's fingerprint, or "plain" for the values that are not encrypted."""
    values: int
    current: bool
    """Whether this process encrypts new values with this key."""
    available: bool
    """Whether this process can decrypt values with this key."""
    workers_without: list[str]
    """The names of the live workers that do not have this encryption key."""


class KeyReport(Record, frozen=True):
    """A report on how much of the job data in the database is encrypted with each key, as `relet keys ls` prints it.

    To count the encrypted values, Relet must read all of them. If that takes longer than the request's time limit, the
    report covers only the values read so far, and the field `next` lets you continue from there.
    """

    keys: list[EncryptionKey]
    rewritten: int
    """The number of values that a key rotation has re-encrypted."""
    left: int
    """The number of values that are not encrypted with the current key. Each entry of `unchecked` counts as one."""
    next: str | None
    """The cursor to pass as `after` to count the remaining values, or null if all have been counted."""
    unchecked: tuple[RedactedText, ...] = ()
    """Why the outbox and the receipts in an application's database could not be read."""
