"""Replicate SQLite's counters: `pragma user_version` and the last id of each `autoincrement` table.

SQLite's session extension, which records all other changes for the cluster, does not record these. A change to a
counter is therefore sent as SQL text that sets the new value. Nodes with an older version of Relet can run that too.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import apsw

from relet.errors import UsageError
from relet.store.sqlite.driver import Driver


class Counters(NamedTuple):
    """The counters of a SQLite database: `application_id`, `user_version` and each table's last `autoincrement` id."""

    application_id: int
    user_version: int
    sequences: dict[str, Any]


def read_counters(driver: Driver) -> Counters:
    (application_id,), (user_version,) = driver.execute("pragma main.application_id; pragma main.user_version")
    rows: list[Any] = []
    if driver.raw.table_exists("main", "sqlite_sequence"):
        rows = driver.execute("select name, seq from main.sqlite_sequence order by name, rowid desc")
    # If `sqlite_sequence` has two rows for one table, use the older row, as SQLite does.
    # The query returns the older row last, so it overwrites the newer row in the dict.
    return Counters(application_id, user_version, dict(rows))


def counter_statements(driver: Driver, before: Counters, *, removed_table: bool) -> list[str]:
    """Return the SQL that other nodes must run to keep their SQLite counters in sync with this node.

    The counters are `pragma user_version` and the `autoincrement` sequences. `before` holds their values from before
    this transaction. Raises UsageError if the transaction has changed `pragma application_id`.
    """
    after = read_counters(driver)
    if after.application_id != before.application_id:
        raise UsageError(
            "In a cluster, `pragma application_id` marks the file as a replica, and cannot be changed. Nothing was "
            "written. Use `pragma user_version`, or a table of your own."
        )
    statements = [] if after.user_version == before.user_version else [f"pragma user_version = {after.user_version}"]
    for table in before.sequences | after.sequences:
        value = after.sequences.get(table)
        # Inserting the replicated rows raises the other nodes' `autoincrement` counters to the table's largest id.
        # Raise this node's counter too, so that all nodes store the same value. The next row's id is unaffected.
        largest = _largest_id(driver, table)
        if largest is not None and (not isinstance(value, int) or value < largest):
            value = max(largest, _as_integer(driver, value))
            driver.execute(_set_sequence(driver, table, value))
        # Dropping and recreating a table resets its `autoincrement` counter on the other nodes.
        # So if this transaction removed a table, send all counters, changed or not.
        if removed_table or value != before.sequences.get(table):
            statements.append(_set_sequence(driver, table, value))
    return statements


def _largest_id(driver: Driver, table: str) -> int | None:
    quoted = str(table).replace('"', '""')
    try:
        return driver.execute(f'select max(_rowid_) from main."{quoted}"')[0][0]
    except apsw.SQLError:  # The table has been dropped or renamed.
        return None


def _as_integer(driver: Driver, value: Any) -> int:
    return driver.execute("select cast(? as integer)", (value,))[0][0] or 0


def _set_sequence(driver: Driver, table: str, value: Any) -> str:
    ((name, literal),) = driver.execute("select quote(?), quote(?)", (table, value))
    delete = f"delete from main.sqlite_sequence where name is {name}"
    if value is None:
        return delete
    return f"{delete}; insert into main.sqlite_sequence values ({name}, {literal})"
