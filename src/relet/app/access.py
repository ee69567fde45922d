"""`app.tokens` and `app.audit()`: Python's door to `relet.operations.access`."""

from __future__ import annotations

from collections.abc import Sequence

from relet.app.base import Steered
from relet.job.duration import Duration
from relet.operations import access
from relet.operations.access import FOREVER, MadeToken
from relet.operations.python import do
from relet.records.access import AuditEntry, TokenInfo


class ApiTokens:
    """`app.tokens`: who may use the HTTP API, and sign in to the dashboard."""

    def __init__(self, app: Steered) -> None:
        self._app = app

    def list(self) -> list[TokenInfo]:
        """All of them, the newest first, without their text."""
        return do(self._app, access.ls).tokens

    def add(
        self,
        name: str,
        *,
        role: str = "viewer",
        scopes: Sequence[str] = ("*",),
        lasts: Duration | None = "90d",
        by: str = "",
    ) -> MadeToken:
        """Make one. `token` of the answer is its text, which is told this once. `scopes` are patterns of what it may be used for,
        such as "jobs.*"; `lasts=None`: it does not expire. Raises UsageError."""
        ends = FOREVER if lasts is None else lasts
        return do(self._app, access.add, by, name=name, role=role, scopes=scopes, lasts=ends)

    def revoke(self, token_id: str, *, by: str = "") -> None:
        """It is good for nothing from now on, and sign-ins that came from it end. Raises NotFound."""
        do(self._app, access.revoke, by, id=token_id)


def audited(
    app: Steered, who: str | None, act: str | None, subject: str | None, before: str | None, limit: int
) -> list[AuditEntry]:
    """See `App.audit`."""
    return do(app, access.audit, who=who, act=act, subject=subject, before=before, limit=limit).audit
