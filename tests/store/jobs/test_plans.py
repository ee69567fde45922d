"""No statement scans a table that grows with use, unless `tests/store/scans.py` gives a reason.

The plans are checked on SQLite, whose planner does not depend on the contents of the tables.
"""

import re
from collections.abc import Iterator
from typing import Any

import pytest

from relet.store.db.statements import for_sqlite, load
from relet.store.db.tables import SQLITE_PREFIX, table_names
from relet.store.sqlite.store import SqliteStore
from tests.store.beds import memory_bed
from tests.store.scans import DELIBERATE_SCANS, SMALL_TABLES, listed, unexplained

STATEMENTS = {name: sql for name, sql in load("sqlite").items() if "relet.copy" not in sql and "relet_copy" not in sql}
"""All statements, apart from those for the one-row table that only a cluster's nodes have."""


@pytest.fixture
def driver() -> Iterator[Any]:
    bed = memory_bed()
    store = bed.open()
    assert isinstance(store, SqliteStore)
    yield store._db.driver  # pyright: ignore[reportPrivateUsage]  no public method exposes a plan
    bed.close()


def explain(driver: Any, command: str, sql: str) -> list[Any]:
    sql, parameters = re.subn(r"\?\d*|(?<![\w']):[a-z_]\w*", "?1", for_sqlite(sql))
    return list(driver.execute(f"{command} {sql}", [None] if parameters else []))


def full_scans(driver: Any, sql: str) -> set[tuple[str, str]]:
    """Return each (table, index) that the statement or its triggers read from one end, without a bound at the other.

    This reads the bytecode, because a query plan names a table only by its alias.
    """
    by_page = {
        page: (table.removeprefix(SQLITE_PREFIX), name.removeprefix(SQLITE_PREFIX))
        for page, table, name in driver.execute("select rootpage, tbl_name, name from sqlite_master")
    }
    program = [row[1:4] for row in explain(driver, "explain", sql)]
    cursors: dict[int, tuple[str, str] | None] = {}
    scans: set[tuple[str, str]] = set()
    for position, (opcode, cursor, page) in enumerate(program):
        if opcode.startswith(("Open", "Reopen", "SorterOpen")):
            cursors[cursor] = by_page.get(page) if opcode in ("OpenRead", "OpenWrite", "ReopenIdx") else None
        elif opcode in ("Rewind", "Last", "Count") and (scan := cursors.get(cursor)):
            following = program[position:]
            if not any(other == cursor and re.fullmatch("Idx[GL][ET]", code) for code, other, _ in following):
                scans.add(scan)
    return scans


@pytest.mark.slow
def test_no_statement_scans_a_growing_table_without_a_reason(driver: Any):
    scans = [unexplained(name, full_scans(driver, sql)) for name, sql in STATEMENTS.items()]

    assert set().union(*scans) == set()


@pytest.mark.parametrize(
    ("condition", "scans"), [("said_by = :by", {("event", "event")}), ("id = :id", set()), ("id < :id", set())]
)
def test_scan_is_told_from_a_lookup(driver: Any, condition: str, scans: set[tuple[str, str]]):
    assert full_scans(driver, f"select e.value from relet.event e where e.{condition}") == scans


@pytest.mark.slow
def test_only_reports_build_an_index_of_their_own(driver: Any):
    plans = {name: str(explain(driver, "explain query plan", sql)) for name, sql in STATEMENTS.items()}

    assert {name for name, plan in plans.items() if "AUTOMATIC" in plan} == {"muted_failures", "work_by_host"}


def test_exceptions_name_existing_tables_and_statements():
    names, tables = zip(*listed(DELIBERATE_SCANS), strict=True)

    assert set(names) <= {*load("sqlite"), *load("postgres")}
    assert {*tables, *" ".join(SMALL_TABLES.values()).split()} <= table_names("postgres")
