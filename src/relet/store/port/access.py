"""Store methods for HTTP access: tokens, sign-ins, the audit log and idempotency keys.

The rules for all store methods are in `store.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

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
    """True if the caller must execute the HTTP request, because no other request with the same idempotency key has
    finished or is in progress.
    """


class AccessPort(Protocol):
    """Store methods for authentication, the audit log and idempotent requests."""

    def add_token(
        self,
        token_id: str,
        name: str,
        kind: str,
        hash_: str,
        role: str,
        scopes: Sequence[str],
        by: str,
        expires_at: int | None,
    ) -> None:
        """Add a token, so that a client that presents the secret with this hash is authenticated."""
        ...

    def tokens(self) -> list[TokenRow]:
        """Return up to 500 access tokens, newest first.

        A single-use link is included while a browser is signed in through it.
        """
        ...

    def revoke_token(self, token_id: str, by: str) -> bool:
        """Revoke a token and end the sign-ins made with it.

        Returns False if it does not exist or was already revoked.
        """
        ...

    def find_token(self, hash_: str) -> TokenRow | None:
        """Return the currently valid token with this hash, or None.

        Updates its time of last use at most once a minute.
        """
        ...

    def redeem_link(self, hash_: str, visit: str, csrf: str, lasts_us: int) -> bool:
        """Sign a browser in with a single-use link, and mark the link as used.

        Returns False if the link is no longer valid. Of two concurrent calls, only one succeeds.
        """
        ...

    def open_visit(self, hash_: str, token_id: str, csrf: str, lasts_us: int) -> None:
        """Record that a browser has signed in with a token. The sign-in expires after `lasts_us`."""
        ...

    def find_visit(self, hash_: str) -> VisitRow | None:
        """Look up a browser session by the hash of its cookie.

        Return None unless both the session and the access token that was used to sign in are still valid.
        """
        ...

    def end_visit(self, hash_: str) -> bool:
        """Sign a browser out. Returns False if it was not signed in."""
        ...

    def begin_audit(
        self, audit_id: bytes, who: str, role: str, via: str, act: str, subject: str, asked: str, reason: str
    ) -> None:
        """Add an audit log entry for an action that a user is about to perform."""
        ...

    def end_audit(
        self, audit_id: bytes, outcome: str | None, done: int | None, was: str | None, became: str | None
    ) -> None:
        """Add the result of the action to its audit log entry.

        An `outcome` of None means that the result is unknown.
        """
        ...

    def audits(
        self, *, who: str = "", act: str = "", subject: str = "", before: bytes | None = None, limit: int = 50
    ) -> list[AuditRow]:
        """Return a page of the audit log, newest first."""
        ...

    def common_secret(self, name: str, fresh: str) -> str:
        """Return the named secret that all processes using this store share.

        If there is none yet, store and return `fresh`.
        """
        ...

    def begin_once(self, scope: str, key: str, request: str, job_id: bytes, hold_us: int = 0) -> OnceRow:
        """Record a request under its idempotency key, so that a repeat of the request is not executed again.

        Returns the new record, or the existing one if the key was used before.

        If the record's `should_execute` is true, the caller holds an exclusive lock and may execute the request. The
        lock expires after `hold_us` microseconds. `end_once` and `leave_once` release it earlier.
        """
        ...

    def leave_once(self, scope: str, key: str) -> None:
        """Release an idempotency key whose request was not executed, so that the next caller may execute it."""
        ...

    def end_once(self, scope: str, key: str, status: int, answer: str) -> None:
        """Save the response to the request with this idempotency key."""
        ...

    def prune_access(self, audit_before: bytes, once_older_us: int, limit: int) -> int:
        """Delete expired sign-ins, audit entries before the given id, and old idempotency keys, at most `limit` of
        each.
        """
        ...
