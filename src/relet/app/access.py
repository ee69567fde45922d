"""`app.tokens` and `app.audit()`: Python's door to `relet.operations.access`."""

from __future__ import annotations

from collections.abc import Sequence

from relet.app.base import Subject
from relet.job.duration import Duration
from relet.operations import access
from relet.operations.access import FOREVER, MadeToken
from relet.operations.python import do
from relet.records.access import TokenInfo


class ApiTokens(Subject):
    """`app.tokens`: the tokens for the HTTP API and for signing in to the dashboard."""

    def list(self) -> list[TokenInfo]:
        """List the tokens, newest first, without their secret text."""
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
        """Create a token; its secret text is in the result's `token`, and is shown only this once. `scopes` are patterns of the
        allowed operations, such as "jobs.*". With `lasts=None` it never expires. Raises UsageError."""
        ends = FOREVER if lasts is None else lasts
        return do(self._app, access.add, by, name=name, role=role, scopes=scopes, lasts=ends)

    def revoke(self, token_id: str, *, by: str = "") -> None:
        """Revoke a token, and end the sign-ins that were made with it. Raises NotFound."""
        do(self._app, access.revoke, by, id=token_id)
