"""The table `jobs_receipt` in the application's database. A receipt commits with the writes of an atomic task.

The statements follow MySQL's locking rules. `SELECT … FOR UPDATE` on a missing row locks a gap there, and a statement
on several rows may lock others too. Either would make unrelated jobs wait for each other.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from relet.errors import UsageError
from relet.job.outcome import Reject, Snooze
from relet.store.external_tx.application import Sql, listed

TABLE = "jobs_receipt"
ID_CHARS = 64

_INSERT = {
    "mysql": f"insert ignore into {TABLE} ({{columns}}) values ({{values}})",
    "sqlite": f"insert or ignore into {TABLE} ({{columns}}) values ({{values}})",
    # An insert would wait for another transaction with the same id. The advisory lock makes it give up instead.
    "postgresql": (
        f"insert into {TABLE} ({{columns}}) select {{values}} "
        "where pg_try_advisory_xact_lock(hashtextextended(:lock, 0)) on conflict do nothing"
    ),
}


class Receipt(NamedTuple):
    """A row of the table, without its result."""

    id: str
    """The idempotency key of the job or the step."""
    name: str
    job_id: str
    flow_round: int
    """For a step, the round of its flow. Otherwise 0."""
    made_at: int


def take_receipt(sql: Sql, receipt: Receipt) -> str | None:
    """Insert the receipt and return None, or return the result that an earlier run has committed.

    This must be the first statement of its transaction, so that it reads the newest data at every isolation level.
    Raises Snooze if another run holds the receipt, and Reject if an earlier run has committed only a part.
    """
    if _insert_without_waiting(sql, receipt):
        return None
    rows = _read_result(sql, receipt.id)
    if not rows:
        raise Snooze(1, "an earlier run of this job still has its transaction open")
    if rows[0][0] is None:
        raise Reject(
            "An earlier run of this atomic task committed only a part of its writes, by raw SQL or by a statement "
            "that commits implicitly in MySQL, such as CREATE TABLE. The task was not called again. Check its data, "
            "and enqueue a new job if needed."
        )
    return rows[0][0]


def sign_receipt(sql: Sql, receipt: Receipt, result: str) -> None:
    """Save the result in the receipt. Raises RuntimeError if the transaction no longer has that receipt."""
    statement = f"update {TABLE} set result = :result where id = :id and result is null"
    if sql.run(statement, id=receipt.id, result=result) != 1:
        raise RuntimeError(
            "The transaction of this atomic task was rolled back while the task ran, for example by a deadlock whose "
            "error the task has caught. Nothing was committed."
        )


def old_receipts(sql: Sql, name: str, after_at: int, before_at: int, limit: int) -> list[Receipt]:
    """Return the oldest receipts that were made between two times."""
    statement = (
        f"select {', '.join(Receipt._fields)} from {TABLE} "
        f"where name = :name and made_at > :after_at and made_at < :before_at order by made_at limit {limit}"
    )
    return [Receipt(*row) for row in sql.rows(statement, name=name, after_at=after_at, before_at=before_at)]


def delete_receipts(sql: Sql, receipts: Sequence[Receipt]) -> None:
    for group in sql.in_groups(receipts):
        marks, ids = listed("id", [receipt.id for receipt in group])
        sql.run(f"delete from {TABLE} where id in ({marks})", **ids)


def check_owner(sql: Sql, name: str, origin: str) -> None:
    """Record that the rows with this name belong to the store `origin`. Raises UsageError if they are another's.

    The record is a receipt of no job. Its time of 0 keeps it from being deleted.
    """
    record = Receipt(f"owner:{name}", name, "", 0, 0)
    if not (rows := _read_result(sql, record.id)):
        _insert(sql, record, result=origin)
        rows = _read_result(sql, record.id)
    if rows and rows[0][0] != origin:
        raise UsageError(
            "The outbox in the application's database belongs to another store, whose jobs this worker would take. "
            'If both stores are in use, give this one a name: Database(…, name="…"), or RELET["atomic_name"] in '
            "Django. If this store replaces the other, stop the other's workers, and run this SQL in the "
            f"application's database: delete from {TABLE} where id = '{record.id}'"
        )


def has_owner(sql: Sql, schema: str) -> bool:
    """Return whether a worker has run `check_owner` on the tables in this schema, whose name must be quoted."""
    return bool(sql.rows(f"select 1 from {schema}.{TABLE} where made_at = 0 limit 1"))


def _read_result(sql: Sql, receipt_id: str) -> list[tuple[str | None]]:
    return sql.rows(f"select result from {TABLE} where id = :id", id=receipt_id)


def _insert_without_waiting(sql: Sql, receipt: Receipt) -> bool:
    if sql.vendor != "mysql":
        return _insert(sql, receipt)
    sql.run("set @relet_wait = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = 1")
    try:
        return _insert(sql, receipt)
    finally:
        with suppress(Exception):  # The connection is lost, which the next statement or the insert's error reports.
            sql.run("set innodb_lock_wait_timeout = @relet_wait")


def _insert(sql: Sql, receipt: Receipt, **more: str) -> bool:
    """Insert a row unless its id is taken, and return whether it was inserted."""
    row = receipt._asdict() | more
    statement = _INSERT[sql.vendor].format(columns=", ".join(row), values=", ".join(f":{name}" for name in row))
    return sql.run(statement, **row, lock=receipt.id) == 1
