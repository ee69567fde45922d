"""The store's protocols for encryption at rest."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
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


class EncryptionPort(Protocol):
    """Store methods for encryption at rest.

    Once keys are set, user data is encrypted on writing and decrypted on reading, and a job can be claimed only through
    a connection that has its key. A value that cannot be decrypted is returned in its stored form. See
    `relet.formats.envelope`.
    """

    def use_keys(self, setting: str) -> None:
        """Use the keys from the `keys` setting from now on. Raises SettingsError if they cannot be loaded."""
        ...

    @property
    def encryption(self) -> Encryption | None:
        """The encryption state of this connection, or None if no keys are set."""
        ...

    def scan_values(self, after: str, *, rotate: bool) -> Scanned:
        """Count one page of stored values by encryption key. `after` is the previous page's cursor, or empty to start.

        With `rotate`, also re-encrypt values that do not use the current key, skipping rows that other transactions
        have locked. Raises UsageError if `after` is not a cursor from an earlier page.
        """
        ...

    def find_encrypted(self, terms: Sequence[str], before: bytes | None, window: int) -> list[bytes]:
        """Search encrypted job arguments, and return the ids of the jobs that match all `terms`, such as `user.id=42`.

        One call checks at most `window` jobs, going back in time from the job id `before`.
        """
        ...
