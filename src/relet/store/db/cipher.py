"""Encrypt the parameters and decrypt the rows of one database connection, so that higher layers see only plaintext."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from typing import Any

from msgspec.structs import replace

from relet.formats.envelope import NEED, PREFIX, needs_for
from relet.job.job import NewJob, Options
from relet.job.searchable import terms_of
from relet.job.settlement import Settle
from relet.store.db.keyring import keyring_of
from relet.store.db.secret_columns import READ_MEMBERS, TABLES, SecretColumn

_ALWAYS_DECRYPTED = frozenset(
    {"claim_lane", "claim_wide", "session_claim", "once_row", "bulk_rows", "bulk_lease", "alert_destination"}
    | {"outbox_reports", "blocked_run", "blocked_runs"}
)
"""The SQL statements whose results are always decrypted, even for a user who may not see encrypted values.

For such a user, all other results stay encrypted (see `Cipher.concealing`). These statements are exempt because:

- A worker needs the arguments of the jobs that it claims.
- A repeated HTTP request must get the same response as the first time.
- Every user may see what kind of change a bulk action makes. Its other details are hidden before they are displayed.
- The credentials of an alert channel are read only in order to send alerts to it.
- A worker's report of rows that are stuck in the outbox holds no job's data.
"""


class Cipher:
    """Encrypts and decrypts the values of one database connection. See `relet.store.port.encryption.Encryption`.

    Raises SettingsError if the encryption keys cannot be loaded.
    """

    def __init__(self, setting: str) -> None:
        self.keys = keyring_of(setting)
        self.key_ids = self.keys.ids
        self.current = self.keys.current
        self.offers = tuple(NEED + key_id for key_id in self.key_ids)
        self.concealing = False
        self.decrypted = 0

    def encrypt_parameters(self, statement: str, params: Any) -> Any:
        """Return one row of parameters for a named statement, with the values of secret columns encrypted."""
        secret = _secret_parameters().get(statement)
        if secret is None:
            return params
        return {
            **params,
            **{name: column.map_secret(params[name], self.keys.encrypt) for name, column in secret.items()},
        }

    def decrypt_rows(self, statement: str, rows: list[tuple[Any, ...]]) -> list[tuple[Any, ...]]:
        """Return the result rows of a named statement, decrypted.

        A value whose encryption key is missing stays encrypted.
        """
        if statement.startswith("stored_") or (self.concealing and statement not in _ALWAYS_DECRYPTED):
            return rows
        if statement in READ_MEMBERS:
            at, column = READ_MEMBERS[statement]
            rows = [(*row[:at], column.map_secret(row[at], self._decrypt), *row[at + 1 :]) for row in rows]
        return [
            tuple([self._decrypt(cell) if type(cell) is str and cell.startswith(PREFIX) else cell for cell in row])
            for row in rows
        ]

    def encrypt_arguments(self, args: str, options: Options) -> str:
        """Encrypt a job's arguments.

        Values that the job's options mark as searchable are also stored as hashes, so that the job can be found by
        them.
        """
        return self.keys.encrypt(args, terms_of(args, options.searchable) if options.searchable else ())

    def encrypt_jobs(self, jobs: Sequence[NewJob]) -> list[NewJob]:
        """Return the new jobs with encrypted arguments, marked so that only workers that have the encryption key claim
        them.
        """
        stored = [(job, self.encrypt_arguments(job.args, job.options)) for job in jobs]
        return [
            replace(job, args=args, needs=needs_for(args, job.needs), decrypt=self.keys.decrypt) for job, args in stored
        ]

    def has_term(self, stored: str, term: str) -> bool:
        """Return whether a job's encrypted arguments match a search term, by looking for the term's hash in `stored`."""
        return any(term_hash in stored for term_hash in self.keys.hashes(term))

    def encrypt_results(self, settles: Sequence[Settle]) -> list[Settle]:
        """Return copies of these job outcomes with their return values encrypted.

        This is for SQL statements with positional parameters, which are not encrypted automatically.
        """
        return [
            replace(settle, result=self.keys.encrypt(settle.result)) if settle.result else settle for settle in settles
        ]

    def _decrypt(self, stored: str) -> str:
        value = self.keys.decrypt(stored)
        self.decrypted += value is not stored
        return value


@cache
def _secret_parameters() -> dict[str, dict[str, SecretColumn]]:
    by_statement: dict[str, dict[str, SecretColumn]] = {}
    for column in (column for table in TABLES for column in table.columns):
        for writer in column.written_by.split():
            statement, _, parameter = writer.partition(":")
            by_statement.setdefault(statement, {})[parameter or column.name] = column
    return by_statement
