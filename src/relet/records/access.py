"""A token, and a line of the audit log."""

from __future__ import annotations

from datetime import datetime
from typing import ClassVar
from uuid import UUID

from relet.records.record import Record, value_of
from relet.records.shown import Said, Value
from relet.store.port.access import AuditRow, TokenRow


class TokenInfo(Record, frozen=True):
    """A token, without its secret: `tokens ls`."""

    known_as: ClassVar[str] = "TokenOut"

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

    known_as: ClassVar[str] = "AuditOut"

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
