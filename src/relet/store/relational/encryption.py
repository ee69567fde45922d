"""Store methods for encryption at rest. Code that needs `cryptography` is imported only when keys are set."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from itertools import accumulate
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from relet.errors import UsageError
from relet.formats.envelope import key_of
from relet.job.job import options_of
from relet.store.db.arguments import set_arguments
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Tx, run_script
from relet.store.db.floor import workers_older_than
from relet.store.db.secret_columns import JOB, TABLES, WEBHOOK_SECRETS, SecretColumn, Table
from relet.store.port.encryption import Scanned
from relet.store.port.page import LAST_ID, page_size

if TYPE_CHECKING:
    from relet.store.db.cipher import Cipher

SCAN_PAGE_SIZE = 200
SCAN_PAGE_BYTES = 2_000_000
"""A batch of values to re-encrypt is full at this many bytes, so that it does not block other writers for long."""


class EncryptionMethods(StoreMethods):
    """Store methods for encryption at rest.

    Once keys are set, user data is encrypted on writing and decrypted on reading, and a job can be claimed only through
    a connection that has its key. A value that cannot be decrypted is returned in its stored form. See
    `relet.formats.envelope`.
    """

    def use_keys(self, setting: str) -> None:
        """Use the keys from the `keys` setting from now on. Raises SettingsError if they cannot be loaded.

        If the setting is empty and the store is encrypted, this connection refuses to write values.
        """
        if setting or self.is_encrypted():
            from relet.store.db.cipher import Cipher

            self._db.cipher = Cipher(setting)

    def is_encrypted(self) -> bool:
        """Return whether a worker or a rotation has used a key, and no rotation has turned encryption off since."""
        return bool(self._read_rows("encryption_marks")[0][0])

    def set_encrypted(self, *, is_encrypted: bool) -> None:
        """Record whether the store refuses values from a process without keys."""
        self._write_one("encryption_mark" if is_encrypted else "encryption_unmark")

    def has_seen_outbox(self) -> bool:
        """Return whether `record_outbox` was ever called."""
        return bool(self._read_rows("encryption_marks")[0][1])

    def record_outbox(self) -> None:
        """Record that the application keeps an outbox and receipts, which a rotation has to cover."""
        if not self.has_seen_outbox():
            self._write_one("outbox_mark_seen")

    @property
    def encryption(self) -> Cipher | None:
        """The encryption state of this connection, or None if no keys are set."""
        cipher = self._db.cipher
        return None if cipher is None or cipher.keys.is_empty else cipher

    @retry_transient
    def scan_values(self, after: str, *, rotate: bool) -> Scanned:
        """Count one page of stored values by encryption key. `after` is the previous page's cursor, or empty to start.

        With `rotate`, also re-encrypt values that do not use the current key, skipping rows that other transactions
        have locked. Raises UsageError if `after` is not a cursor from an earlier page.

        Each encrypted value records which key it uses, so a key rotation needs no progress record. An interrupted
        rotation is simply started again.
        """
        table_index, start = _decode_cursor(after) if after else (0, TABLES[0].least_key)
        table = TABLES[table_index]
        cipher = self.encryption
        with self._db.read() as tx:
            found = tx.each(f"stored_{table.name}", [{**start, "limit": SCAN_PAGE_SIZE}])
        sizes = accumulate(sum(len(value.encode()) for value in row if isinstance(value, str)) for row in found)
        rows = found[: bisect_left(list(sizes), SCAN_PAGE_BYTES) + 1]
        has_more = len(rows) < len(found) or len(found) == SCAN_PAGE_SIZE
        values = [
            _Value(dict(zip(start, row, strict=False)), column, stored, secret)
            for row in rows
            for column, stored in zip(table.columns, row[len(start) :], strict=True)
            if (secret := column.secret_of(stored)) is not None
        ]
        counts = Counter(key_of(value.secret) for value in values)
        rotated = list[_Value]()
        if rotate and cipher is not None and (stale := [value for value in values if _is_stale(cipher, value.secret)]):
            with self._db.write() as tx:
                rotated = _rotate_jobs(tx, cipher, stale) if table is JOB else _rotate(tx, cipher, table, stale)
            counts.subtract(key_of(value.secret) for value in rotated)
            counts[cipher.current] += len(rotated)
        following = (table_index, rows[-1][: len(start)]) if has_more else (table_index + 1, ())
        return Scanned(
            counts, len(rotated), msgspec.msgpack.encode(following).hex() if following[0] < len(TABLES) else None
        )

    @retry_transient
    def find_encrypted(self, terms: Sequence[str], before: bytes | None, window: int) -> list[bytes]:
        """Search encrypted job arguments, and return the ids of the jobs that match all `terms`, such as `user.id=42`.

        One call checks at most `window` jobs, going back in time from the job id `before`.
        """
        if self._db.cipher is None or not terms:
            return []
        hashes_by_term = [self._db.cipher.keys.hashes(term) for term in terms]
        rows = self._read_rows("stored_search", before=before or LAST_ID, limit=page_size(window))
        return [
            job_id
            for job_id, args in rows
            if all(any(term_hash in args for term_hash in hashes) for hashes in hashes_by_term)
        ]


class _Value(NamedTuple):
    row: dict[str, Any]
    """The primary key of the value's row, as SQL parameters."""
    column: SecretColumn
    stored: str
    secret: str


def _decode_cursor(after: str) -> tuple[int, dict[str, Any]]:
    """Decode the paging cursor of a scan over encrypted values into (table index, last primary key read)."""
    with suppress(ValueError, IndexError, msgspec.MsgspecError):
        table_index, key = msgspec.msgpack.decode(bytes.fromhex(after), type=tuple[int, list[Any]])
        least = TABLES[table_index].least_key
        if not key:
            return table_index, least
        if all(type(part) is type(low) for part, low in zip(key, least.values(), strict=True)):
            return table_index, dict(zip(least, key, strict=True))
    raise UsageError(
        "The cursor in `after` is not valid: pass the `next` value of an earlier response. Nothing was done."
    )


def may_encrypt_webhook_secrets(tx: Tx) -> bool:
    """Return whether every live worker can read encrypted signing secrets, which those of 0.9.0 cannot."""
    return not workers_older_than(tx, (0, 10))


def _is_stale(cipher: Cipher, secret: str) -> bool:
    """Return whether a value can be read but is not encrypted with the current key."""
    return key_of(secret) != cipher.current and key_of(cipher.keys.decrypt(secret)) is None


def _rotate(tx: Tx, cipher: Cipher, table: Table, stale: Sequence[_Value]) -> list[_Value]:
    def reencrypt(secret: str) -> str:
        return cipher.keys.encrypt(cipher.keys.decrypt(secret))

    rotated: list[_Value] = []
    for column in table.columns:
        values = [value for value in stale if value.column is column]
        if column is WEBHOOK_SECRETS and not may_encrypt_webhook_secrets(tx):
            values = [value for value in values if key_of(value.secret)]
        rows = [
            {**value.row, "old": value.stored, "new": column.map_secret(value.stored, reencrypt)} for value in values
        ]
        written = tx.counts(f"rotate_{table.name}_{column.name}", rows) if rows else []
        rotated += [value for value, count in zip(values, written, strict=True) if count]
    return rotated


def _rotate_jobs(tx: Tx, cipher: Cipher, stale: Sequence[_Value]) -> list[_Value]:
    """Re-encrypt the arguments of these jobs, after locking the jobs and reading the arguments again.

    An enqueue with the same unique key may have replaced the arguments since they were scanned.
    """
    locked = tx.each("rekey_lock", [{"job_id": value.row["id"]} for value in stale])
    if not locked:
        return []
    rows = tx.each("stored_arguments", [{"job_id": job_id} for (job_id,) in locked])
    reencrypted = {
        job: cipher.encrypt_arguments(cipher.keys.decrypt(args), options_of(options)) for job, args, options, _ in rows
    }
    run_script(tx, set_arguments(reencrypted))
    return [value for value in stale if value.row["id"] in reencrypted]
