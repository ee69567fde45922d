"""The store's types for access to data: tokens, sign-ins, the audit log, and encryption at rest."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple, Protocol

import msgspec

# ── HTTP access ──


class TokenRow(msgspec.Struct, frozen=True):
    """An access token without its secret.

    `kind` is "token", or "link" for a single-use link that signs in one browser.
    """

    id: str
    name: str
    kind: str
    role: str
    scopes: tuple[str, ...]
    created_by: str
    created_at: int
    expires_at: int | None
    revoked_by: str | None
    revoked_at: int | None
    used_at: int | None


class VisitRow(msgspec.Struct, frozen=True):
    """A currently valid browser sign-in, with the token that was used to sign in."""

    csrf: str
    token: TokenRow


class AuditRow(msgspec.Struct, frozen=True):
    """An entry of the audit log, which records one action of a user. If `outcome` is None, the result is unknown."""

    id: bytes
    at: int
    who: str
    role: str
    via: str
    act: str
    subject: str
    asked: str
    reason: str
    done: int | None
    was: str | None
    became: str | None
    outcome: str | None


class OnceRow(msgspec.Struct, frozen=True):
    """An HTTP request that carried an idempotency key. If `status` is None, no response has been recorded for it."""

    request: str
    job_id: bytes
    status: int | None
    answer: str | None
    should_execute: bool
    """True if the caller must execute the HTTP request, because no other request with the same idempotency key has
    finished or is in progress.
    """


# ── Encryption at rest ──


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
