"""`app.tokens` manages access tokens for the HTTP API, and `app.keys` manages the keys that encrypt stored values."""

from __future__ import annotations

from collections.abc import Sequence

from relet.app.base import AdminNamespace
from relet.job.duration import Duration
from relet.job.keys import hashed
from relet.operations import access, keys
from relet.operations.access import FOREVER, MadeToken
from relet.operations.python import run_operation
from relet.records.access import EncryptionKey, KeyReport, TokenInfo


class ApiTokens(AdminNamespace):
    """`app.tokens`: the tokens for the HTTP API and for signing in to the dashboard."""

    def list(self) -> list[TokenInfo]:
        """List the tokens, newest first, without their secret text."""
        return run_operation(self._app, access.ls).tokens

    def add(
        self,
        name: str,
        *,
        role: str = "viewer",
        scopes: Sequence[str] = ("*",),
        lasts: Duration | None = "90d",
        by: str = "",
    ) -> MadeToken:
        """Create a token for the HTTP API and the dashboard.

        Save the secret in the result's field `token`, because you cannot read it again later.

        - `role`: "viewer" (the default) may read. "operator" may also change jobs, queues and workers. "admin" may also
          manage tokens, webhooks and keys.
        - `scopes`: name patterns for the API calls that the token may make, such as "jobs.*". By default, the token may
          make every call that its role allows.
        - `lasts`: how long the token is valid, 90 days by default. None means forever.

        Raises UsageError for an invalid argument.
        """
        lifetime = FOREVER if lasts is None else lasts
        return run_operation(self._app, access.add, by, name=name, role=role, scopes=scopes, lasts=lifetime)

    def revoke(self, token_id: str, *, by: str = "") -> None:
        """Revoke a token, and end the sign-ins that were made with it.

        Raises NotFound if the token does not exist or is already revoked.
        """
        run_operation(self._app, access.revoke, by, id=token_id)


class EncryptionKeys(AdminNamespace):
    """`app.keys`: the keys with which stored values are encrypted."""

    def list(self) -> list[EncryptionKey]:
        """List the encryption keys, each with the number of stored values that it encrypts.

        The list includes every key that is configured in this process, and every key that a stored value is encrypted
        with. To count the values, this call reads all of them.
        """
        return run_operation(self._app, keys.ls).keys

    def rotate(self, *, force: bool = False, by: str = "") -> KeyReport:
        """Re-encrypt all stored values with the first of the configured encryption keys, while workers keep running.

        Raises Refused if no keys are configured. Unless you pass `force`, also raises Refused if a live worker does not
        have the first key.
        """
        return run_operation(self._app, keys.rotate, by, force=force)

    def hash(self, value: object) -> str:
        """Hash `value` as Relet hashes sensitive task arguments, so that you can look up the jobs that were given this
        value.

        For example, the task option `order="mail:{email:hash}"` runs the jobs for one address in order, but stores only
        a hash of the address. Find those jobs with `app.lines[f"mail:{app.keys.hash(email)}"]`.

        Raises UsageError if the setting `hash_key` is not set.
        """
        return hashed(value, self._app.settings.hash_key)
