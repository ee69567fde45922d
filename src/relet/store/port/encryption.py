"""The store's types for encryption at rest."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple, Protocol


class Encryption(Protocol):
    """The encryption keys and decryption state of one store connection."""

    key_ids: tuple[str, ...]
    """The fingerprints of all configured keys."""
    current: str | None
    """The fingerprint of the key that encrypts new values, or None if values are written unencrypted."""
    concealing: bool
    """While True, queries do not decrypt job data. This is for users who may not see that data.

    The arguments of jobs that a worker takes to run are still decrypted.
    """
    decrypted: int
    """The number of values that this connection has decrypted."""

    def has_term(self, stored: str, term: str) -> bool:
        """Return whether encrypted job arguments contain this searchable term, for example `user.id=42`."""
        ...


class Scanned(NamedTuple):
    """The result of scanning one page of stored values: how many of them use each encryption key."""

    values: Counter[str | None]
    """The number of stored values per encryption key fingerprint, after any re-encryption.

    None counts unencrypted values.
    """
    rewritten: int
    next: str | None
    """The value to pass as `after` to scan the next page, or None if this was the last page."""
