"""The verbs of encryption at rest, over any link. What needs `cryptography` is loaded when there are keys."""

from __future__ import annotations

from collections.abc import Sequence

from relet.runtime.clock import Clock
from relet.store.engine.contention import repeated
from relet.store.engine.link import Link
from relet.store.port.encryption import Encryption, Scanned
from relet.store.port.page import LAST_ID, page_size


class EncryptionVerbs:
    """See `relet.store.port.encryption.EncryptionPort`."""

    _link: Link
    real: Clock

    def use_keys(self, setting: str) -> None:
        from relet.store.engine.cipher import Cipher

        self._link.cipher = Cipher(setting)

    @property
    def encryption(self) -> Encryption | None:
        return self._link.cipher

    @repeated
    def scan_values(self, after: str, *, rotate: bool) -> Scanned:
        from relet.store.relational.rotation import scan

        return scan(self._link, after, rotate=rotate)

    def find_encrypted(self, terms: Sequence[str], before: bytes | None, window: int) -> list[bytes]:
        if self._link.cipher is None or not terms:
            return []
        wanted = [self._link.cipher.keys.hashes(term) for term in terms]
        with self._link.read() as tx:
            rows = tx.all("stored_search", before=before or LAST_ID, limit=page_size(window))
        return [job_id for job_id, args in rows if all(any(one in args for one in hashes) for hashes in wanted)]
