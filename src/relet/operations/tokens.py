"""Create API tokens, sign-in links and browser sessions.

Their secrets are shown once and stored only as hashes. Each secret has 256 random bits and cannot be guessed, so it
needs no slow password hash.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from typing import NamedTuple

from relet.errors import UsageError
from relet.formats.field_errors import checking_field
from relet.formats.names import label_name
from relet.operations.visitor import EVERYTHING, Role, Via, Visitor
from relet.runtime.clock import DAY, MINUTE, secret
from relet.store.port.access import TokenRow
from relet.store.port.store import Store

PREFIX = "relet_"
LINK_LIFETIME_US = 15 * MINUTE
VISIT_LIFETIME_US = 7 * DAY


class IssuedToken(NamedTuple):
    """A newly created token. Its secret text is not stored and cannot be read later."""

    id: str
    text: str


def hash_of(text: str) -> str:
    """Return the hash under which a token, a sign-in link or a cookie is stored."""
    return sha256(text.encode()).hexdigest()


def make_token(
    store: Store, name: str, role: Role, by: str, *, scopes: Sequence[str] = EVERYTHING, lasts_us: int | None = None
) -> IssuedToken:
    """Create a token for a program, or for a user to sign in with.

    Raises UsageError if the name or a scope is invalid.
    """
    for scope in scopes:
        if not scope or not scope.isascii() or not scope.isprintable():
            raise UsageError(f'scope {scope!r} is not a valid pattern. Use one such as "jobs.*", or "*" for all.')
    with checking_field("name"):
        label_name(name)
    return _make(store, name, "token", role, by, scopes, lasts_us)


def make_link(store: Store, role: Role, by: str) -> IssuedToken:
    """Create a sign-in link that works once, within 15 minutes."""
    return _make(store, by, "link", role, by, EVERYTHING, LINK_LIFETIME_US)


def _make(
    store: Store, name: str, kind: str, role: Role, by: str, scopes: Sequence[str], lasts_us: int | None
) -> IssuedToken:
    token = IssuedToken(secret(6), PREFIX + secret(32))
    expires_at = None if lasts_us is None else store.now() + lasts_us
    store.add_token(token.id, name, kind, hash_of(token.text), role.word, scopes, by, expires_at)
    return token


class Visit(NamedTuple):
    """The secrets of a signed-in browser: its cookie and its CSRF token."""

    cookie: str
    csrf: str


def open_visit(store: Store, token: TokenRow) -> Visit:
    """Sign a browser in with a valid token."""
    visit = _new_visit()
    store.open_visit(hash_of(visit.cookie), token.id, visit.csrf, VISIT_LIFETIME_US)
    return visit


def redeem(store: Store, link: str) -> Visit | None:
    """Sign a browser in with a one-time link. Returns None if the link has been used or has expired."""
    visit = _new_visit()
    done = store.redeem_link(hash_of(link), hash_of(visit.cookie), visit.csrf, VISIT_LIFETIME_US)
    return visit if done else None


def _new_visit() -> Visit:
    return Visit(secret(32), secret(24))


def visitor_of(token: TokenRow, via: Via, csrf: str = "") -> Visitor:
    """Return the name, role and scopes of the caller that presents this token."""
    return Visitor(token.name, Role.read(token.role), via, token.scopes, csrf)
