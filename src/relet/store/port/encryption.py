"""The store's types for encryption at rest."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple


class Scanned(NamedTuple):
    """The result of scanning one page of stored values: how many of them use each encryption key."""

    values: Counter[str | None]
    """The number of stored values per encryption key fingerprint, after any re-encryption.

    None counts unencrypted values.
    """
    rewritten: int
    next: str | None
    """The value to pass as `after` to scan the next page, or None if this was the last page."""
