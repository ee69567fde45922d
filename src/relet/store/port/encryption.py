"""What a store promises about encryption at rest."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple, Protocol


class Encryption(Protocol):
    """The keys of one connection."""

    key_ids: tuple[str, ...]
    """Their fingerprints."""
    current: str | None
    """That of the key which encrypts; None: values are written plain."""
    concealing: bool
    """While it is set, values are read as without the keys, but for the arguments of claims."""
    decrypted: int
    """How many values have been decrypted."""

    def has_term(self, stored: str, term: str) -> bool:
        """Whether encrypted arguments have this searchable one: `user.id=42`."""
        ...


class Scanned(NamedTuple):
    """A page of stored values."""

    values: Counter[str | None]
    """How many there are of each key, afterwards; None: plain ones."""
    rewritten: int
    next: str | None
    """Where the next page begins; None: this was the last one."""


class EncryptionPort(Protocol):
    """With keys, values of users are encrypted as they are written and decrypted as they are read, and jobs are claimed only
    through a connection that has their key. What cannot be decrypted is returned as it is stored: see `relet.job.envelope`."""

    def use_keys(self, setting: str) -> None:
        """Use the keys of the setting `keys` from now on. Raises SettingsError."""
        ...

    @property
    def encryption(self) -> Encryption | None:
        """None: there are no keys."""
        ...

    def scan_values(self, after: str, *, rotate: bool) -> Scanned:
        """Count a page of values by their keys; `after` is empty for the first. With `rotate`, write those anew that are not of
        the current key, but for rows that others hold. Raises UsageError for an `after` that no page has given."""
        ...

    def find_encrypted(self, terms: Sequence[str], before: bytes | None, window: int) -> list[bytes]:
        """Of the next `window` jobs before this id, those whose searchable arguments are all of these: `user.id=42`."""
        ...
