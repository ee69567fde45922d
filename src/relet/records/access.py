"""A token, a line of the audit log, and encryption keys by their fingerprints. No record holds a secret."""

from __future__ import annotations

from datetime import datetime
from uuid import UUID

from relet.records.record import Record, value_of
from relet.records.shown import Said, Value
from relet.store.port.access import AuditRow, TokenRow


class TokenInfo(Record, frozen=True):
    """A token, without its secret: `tokens ls`."""

    id: str
    name: str
    role: str
    scopes: tuple[str, ...]
    """Patterns of operations that it may be used for."""
    created_by: str
    created_at: datetime
    expires_at: datetime | None
    revoked_by: str | None
    revoked_at: datetime | None
    used_at: datetime | None
    """When it was used last, to the minute."""

    @classmethod
    def of(cls, row: TokenRow) -> TokenInfo:
        """The record of a row."""
        return cls._from(row)


class AuditEntry(Record, frozen=True):
    """One entry of the audit log."""

    id: UUID
    at: datetime
    who: Said
    role: str
    via: str
    """How the user came in: token, browser, open (no sign-in), python or cli."""
    act: str
    subject: str
    asked: Value
    """The input of the request."""
    reason: Said
    done: int | None
    """How many things were changed."""
    was: Value
    became: Value
    outcome: Said | None
    """ "done", or why it was not; null: it is not known how it ended."""

    @classmethod
    def of(cls, row: AuditRow) -> AuditEntry:
        """The record of a row."""
        return cls._from(row, asked=value_of(row.asked), was=value_of(row.was), became=value_of(row.became))


class EncryptionKey(Record, frozen=True):
    """One key, and how much is stored under it."""

    id: str
    """Its fingerprint; "plain" stands for values that are not encrypted."""
    values: int
    current: bool
    """This process writes with it."""
    available: bool
    """This process can read its values."""
    workers_without: list[str]
    """Live workers that cannot."""


class KeyReport(Record, frozen=True):
    """Stored values by key. A request that runs out of time counts only those that it has come to."""

    keys: list[EncryptionKey]
    rewritten: int
    left: int
    """Values that are not under the current key."""
    next: str | None
    """What to give as `after` to go on; null: the end was reached."""
