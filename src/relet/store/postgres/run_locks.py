"""Mark the transaction of a `ctx.transaction()` with its run, and end the transactions of earlier runs.

The mark is a suffix of `application_name`. An advisory lock would take a query, after which the task could no longer
choose its isolation level. Like the lock, the name ends with the transaction, also behind a pooler.
"""

from __future__ import annotations

import re
from functools import lru_cache

import psycopg
from psycopg.conninfo import conninfo_to_dict

from relet.store.port.run_locks import RunMark
from relet.store.postgres.address import Address
from relet.store.postgres.db_connection import PostgresDbConnection

OWN_NAME_CHARS = 25
"""What the mark leaves of the 63 characters that PostgreSQL keeps."""


def marking_sql(address: Address, mark: RunMark) -> str:
    """Return SQL that marks the current transaction, and makes the server end it if the run's host is lost."""
    settings = mark.keepalives() | {"application_name": f"{_own_name(address)}{_label(address, mark)}{mark.number}"}
    return "; ".join(f"set local {name} = '{value}'" for name, value in settings.items())


def end_earlier_runs(db: PostgresDbConnection, mark: RunMark) -> int | None:
    """End the transactions of this job's or step's earlier runs. Return the process id of one that this role may not end."""
    with db.single_read() as tx:
        outdated = tx.all("outdated_transactions", label=_label(db.address, mark), n=mark.number)
    refused: int | None = None
    for pid, name in outdated:
        with db.single_read() as tx:
            try:
                tx.all("outdated_transaction_end", pid=pid, label=name)
            except psycopg.errors.InsufficientPrivilege:
                refused = pid
    return refused


def _label(address: Address, mark: RunMark) -> str:
    return f" run {mark.digest(address.schema):016x}/"


@lru_cache(16)
def _own_name(address: Address) -> str:
    name = str(conninfo_to_dict(address.conninfo).get("application_name") or "")
    return re.sub(r"[^ -~]|['\\]", "?", name)[:OWN_NAME_CHARS]
