"""Convert ids between their stored bytes and the text that users read and type."""

from __future__ import annotations

from uuid import UUID

from relet.errors import UsageError


def as_uuid(given: UUID | str, what: str = "job") -> UUID:
    """Parse an id given as a UUID or as text.

    Raises UsageError. `what` is the kind of id for the message, such as "job".
    """
    if isinstance(given, UUID):
        return given
    try:
        return UUID(given)
    except ValueError:
        raise UsageError(f"{given!r} is not a {what} id. An id is a UUID.") from None


def id_text(raw: bytes) -> str:
    """Format a stored id as UUID text."""
    return str(UUID(bytes=raw))


def id_or_none(text: str | None) -> bytes | None:
    """Parse an optional id, such as a pagination cursor, into bytes. Raises UsageError."""
    return None if text is None else as_uuid(text).bytes
