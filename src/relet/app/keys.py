"""`app.keys`: Python's door to `relet.operations.keys`."""

from __future__ import annotations

from relet.job.keys import hashed
from relet.operations import keys
from relet.operations.python import Steered, do
from relet.records.keys import EncryptionKey, KeyReport


class EncryptionKeys:
    """`app.keys`: the keys with which stored values are encrypted."""

    def __init__(self, app: Steered) -> None:
        self._app = app

    def list(self) -> list[EncryptionKey]:
        """The keys of this process and those of stored values, with the number of values of each. It reads all of them."""
        return do(self._app, keys.ls).keys

    def rotate(self, *, force: bool = False, by: str = "") -> KeyReport:
        """Encrypt all stored values anew with the first key, while work goes on.

        Raises Refused without keys, and, unless forced, while a live worker does not have that key."""
        return do(self._app, keys.rotate, by, force=force)

    def hash(self, value: object) -> str:
        """What keys show of this value in a field `{name:hash}`: `app.lines[f"mail:{app.keys.hash(email)}"]`.

        Raises UsageError without the setting `hash_key`."""
        return hashed(value, self._app.settings.hash_key)
