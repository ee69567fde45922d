"""`app.keys`: Python's door to `relet.operations.keys`."""

from __future__ import annotations

from relet.app.base import Subject
from relet.job.keys import hashed
from relet.operations import keys
from relet.operations.python import do
from relet.records.keys import EncryptionKey, KeyReport


class EncryptionKeys(Subject):
    """`app.keys`: the keys with which stored values are encrypted."""

    def list(self) -> list[EncryptionKey]:
        """List the keys that this process has or that stored values use, with the number of values of each. This reads all stored
        values."""
        return do(self._app, keys.ls).keys

    def rotate(self, *, force: bool = False, by: str = "") -> KeyReport:
        """Re-encrypt all stored values with the first key, while workers keep running.

        Raises Refused if there are no keys, or, without `force`, if a live worker does not have that key.
        """
        return do(self._app, keys.rotate, by, force=force)

    def hash(self, value: object) -> str:
        """Return the hash that a `{name:hash}` field makes of this value: `app.lines[f"mail:{app.keys.hash(email)}"]`.

        Raises UsageError without the setting `hash_key`.
        """
        return hashed(value, self._app.settings.hash_key)
