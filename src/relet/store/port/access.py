"""The rows for HTTP access: tokens, sign-ins, the audit log and idempotency keys."""

from __future__ import annotations

import msgspec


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
    """True if the caller must execute the request, because no other with its key has finished or is in progress."""
