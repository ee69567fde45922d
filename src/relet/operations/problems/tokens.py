"""Detect API tokens that are about to expire while a program still uses them."""

from __future__ import annotations

from shlex import quote

from relet.formats.duration import format_us
from relet.operations.problems.kinds import Kind, Problem, Problems
from relet.operations.problems.snapshot import Snapshot
from relet.runtime.clock import DAY

NOTICE_US = 14 * DAY
IN_USE_US = 8 * DAY
"""How long a token counts as in use after a request. This covers a program that runs once a week."""


def expiring_tokens(snapshot: Snapshot) -> Problems:
    """Report each token in use from two weeks before its end, until a successor with its name is used."""
    now = snapshot.now
    used = [row for row in snapshot.store.tokens() if row.kind == "token" and (row.used_at or 0) > now - IN_USE_US]
    last_used = {row.name: row for row in sorted(used, key=lambda row: row.used_at or 0)}
    for name, token in last_used.items():
        if token.revoked_at is not None or token.expires_at is None or token.expires_at - now > NOTICE_US:
            continue
        has_expired = token.expires_at <= now
        is_temporary = token.expires_at - token.created_at <= NOTICE_US
        if has_expired and is_temporary:
            continue
        yield Problem(
            Kind.ACCESS_EXPIRING,
            name,
            "info" if is_temporary else "warning",
            f"token {name} was in use, and has expired"
            if has_expired
            else f"token {name} is in use, and expires in {format_us(token.expires_at - now)}",
            f"give its user a successor with the role and scopes that relet tokens ls shows: relet tokens add {quote(name)} …",
            max(token.created_at, token.expires_at - NOTICE_US),
            "/health",
            advisory=True,
        )
