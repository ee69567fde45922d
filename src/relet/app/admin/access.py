"""`app.tokens` manages access tokens for the HTTP API, and `app.keys` manages the keys that encrypt stored values."""

from __future__ import annotations

from collections.abc import Sequence

from relet.app.admin.base import AdminNamespace
from relet.formats.duration import Duration
from relet.job.keys import hashed
from relet.operations import access, keys
from relet.operations.access import FOREVER, MadeToken
from relet.operations.python import run_operation
from relet.records.access import EncryptionKey, KeyReport, TokenInfo


class ApiTokens(AdminNamespace):
    """Use `app.tokens` to manage the access tokens with which users call the HTTP API and sign in to the dashboard."""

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

        The returned record has the secret in its field `token`. Keep a copy, because you cannot read it again later.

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
        """Revoke an API token. Users who signed in to the dashboard with that token are signed out.

        Raises NotFound if the token does not exist or is already revoked.
        """
        run_operation(self._app, access.revoke, by, id=token_id)


class EncryptionKeys(AdminNamespace):
    """Use `app.keys` to list and rotate the keys that encrypt job data in the database."""

    def list(self) -> list[EncryptionKey]:
        """List the encryption keys, each with the number of stored values that it encrypts.

        The list includes the keys that this process is configured with, and also any other key that data in the
        database is still encrypted with. The call reads every stored value in order to count them, so it can be slow.
        """
        return run_operation(self._app, keys.ls).keys

    def rotate(self, *, force: bool = False, by: str = "") -> KeyReport:
        """Re-encrypt all job data with the current key, the first one in the setting `keys`. Workers can keep running.

        Raises Refused if no keys are configured. The call is also refused if a running worker does not have the current
        key, because that worker could not read the re-encrypted data. Pass `force=True` to rotate anyway.
        """
        return run_operation(self._app, keys.rotate, by, force=force)

    def hash(self, value: object) -> str:
        """Return the hash that Relet stores in place of a sensitive value, such as an e-mail address.

        Use it to find jobs by a hashed key. For a task with `order="mail:{email:hash}"`, for example, write
        `app.lines[f"mail:{app.keys.hash(email)}"]`.

        Raises UsageError if the setting `hash_key` is not set.
        """
        return hashed(value, self._app.settings.hash_key)
