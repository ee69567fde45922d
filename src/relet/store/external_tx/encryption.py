"""Encryption of the outbox and the receipts in the application's database.

A producer may not be able to reach the store. So a receipt of no job, the mark, says that the store is encrypted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any, NamedTuple

from relet.formats.envelope import key_of
from relet.runtime.clock import SECOND
from relet.store.external_tx import receipts
from relet.store.external_tx.application import ApplicationDatabase, Sql, decrypted, storable_json
from relet.store.external_tx.background import BackgroundConnector
from relet.store.port.encryption import Scanned

PAGE_SIZE = 200
READ_MARK_TIMEOUT_US = 2 * SECOND


class _Column(NamedTuple):
    table: str
    name: str
    least_id: int | str


_COLUMNS = (_Column(receipts.OUTBOX_TABLE, "body", -1), _Column(receipts.TABLE, "result", ""))


def set_mark(sql: Sql, name: str, *, is_encrypted: bool) -> None:
    """Record whether the outbox with this name refuses rows from a process without keys."""
    mark = receipts.Receipt(_mark_id(name), name, "", 0, 0)
    if is_encrypted:
        receipts.keep_record(sql, mark, "yes")
    elif receipts.read_record(sql, mark.id):
        receipts.delete_receipts(sql, [mark])


def is_marked(database: ApplicationDatabase) -> bool:
    """Return whether the mark exists, or False if that cannot be found out.

    This uses a new connection, because an error would abort the caller's transaction.
    """
    connector = BackgroundConnector(database, READ_MARK_TIMEOUT_US)
    with suppress(Exception), closing(connector), connector.connect() as sql:
        return bool(receipts.read_record(sql, _mark_id(database.name)))
    return False


def _mark_id(name: str) -> str:
    return f"encrypted:{name}"


def scan_values(sql: Sql, name: str, keys: str, *, rotate: bool) -> Scanned:
    """Count the values in an outbox and its receipts by their key. With `rotate`, first give them the current key."""
    counts = Counter[str | None]()
    rewritten = 0
    for column in _COLUMNS:
        replace = f"update {column.table} set {column.name} = :new where id = :id and {column.name} = :old"
        for row_id, stored in _read_values(sql, column, name):
            new = storable_json(decrypted(stored, keys), keys) if rotate else stored
            if key_of(new) != key_of(stored) and sql.run(replace, id=row_id, old=stored, new=new):
                rewritten += 1
                counts[key_of(new)] += 1
            else:
                counts[key_of(stored)] += 1
    return Scanned(counts, rewritten, None)


def _read_values(sql: Sql, column: _Column, name: str) -> Iterator[tuple[Any, str]]:
    """Yield the id and the value of each row. Records of no job, such as the mark, have the time 0 and are left out."""
    statement = (
        f"select id, {column.name} from {column.table} where name = :name and id > :after and made_at > 0 "
        f"order by id limit {PAGE_SIZE}"
    )
    after = column.least_id
    while rows := sql.rows(statement, name=name, after=after):
        yield from ((row_id, value) for row_id, value in rows if value)
        after = rows[-1][0]
