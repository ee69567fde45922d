"""Convert ids between their stored bytes and the text that users read and type."""

from __future__ import annotations

from typing import NamedTuple
from uuid import UUID

from relet.errors import UsageError

ID_DIGITS = 32
MIN_DIGITS = 4
SHOWN_DIGITS = 12
"""How many digits from the end of an id are shown in lists.

The last digits are random, so they tell ids apart better than the first digits, which encode a time.
"""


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


class ShortId(NamedTuple):
    """An id as a user typed it, which may be abbreviated to its first or its last hexadecimal digits."""

    digits: str
    may_be_start: bool
    may_be_end: bool

    @classmethod
    def parse(cls, text: str) -> ShortId | None:
        """Parse an id as it is printed, such as "…6a6918962f2c". Return None if the text cannot be part of an id."""
        text = text.strip().lower().replace("...", "…")
        digits = text.strip("…").replace("-", "")
        if not MIN_DIGITS <= len(digits) <= ID_DIGITS or digits.strip("0123456789abcdef"):
            return None
        return cls(digits, not text.startswith("…"), not text.endswith("…"))

    def matches(self, raw: bytes) -> bool:
        whole = raw.hex()
        return (self.may_be_start and whole.startswith(self.digits)) or (
            self.may_be_end and whole.endswith(self.digits)
        )
