"""Control and read statements must not scan a table that can grow large, except for a capped count.

The plans are checked on SQLite, whose planner does not depend on the contents of the tables.
"""

import re
from importlib.resources import files

import pytest

from relet.store.db.statements import for_sqlite, load, parameters, parse
from relet.store.sqlite.store import SqliteStore
from tests.store.beds import memory_bed

SQL = files("relet.store").joinpath("sql")
LOADED = load("sqlite")
RETENTION = "prune_finished prune_dead undo_idle prune_batches prune_deliveries event_any_old event_unneeded"
STATEMENTS = {
    name: LOADED[name]
    for file in ("control.sql", "dead.sql", "insights.sql", "metrics.sql", "breakers.sql", "costs.sql", "budgets.sql")
    for name in parse(SQL.joinpath(file).read_text())
    if name in LOADED
} | {name: LOADED[name] for name in ("schedule_row", "due_queues", *RETENTION.split())}

FEATURE_TABLES = (
    "flow batch order_line order_arrival schedule breaker gate limit_rule"
    " webhook delivery spend budget usage bulk_action"
)
ALLOWED_SCANS = {
    "queues_disused": {"d", "w"},  # Once an hour.
    "queues_with_jobs": {
        "d",
        "relet_ready",
        "relet_running",
        "relet_scheduled",
        "relet_waiting",
    },  # When a queue retires.
    # These tables have few rows: sessions, queue settings, cancel requests and running jobs.
    "insight_jobs": {"w"},
    "insight_sessions": {"s"},
    "insight_leases": {"relet_running", "u"},
    "queue_settings": {"q"},
    "queue_running": {"relet_running"},
    "cancel_overdue": {"c"},
    "workers_live": {"s"},
    "health_all": {"h"},
    "event_counts": {"c"},
    "health_schema": {"relet_schema_version"},
    "breaker_all": {"b"},
    "breaker_tripped": {"b"},
    "breaker_wake": {"b"},
    "budget_rules": {"b"},
    "budget_lock_all": {"b"},
    "budget_all": {"b"},
    "budget_of_limit": {"b"},
    # These statements scan a small index, or read a few rows at a time in id order.
    "uncounted_take": {"u"},
    "ran_take": {"r"},
    "ran_rows": {"r"},
    "stats_health_tallies": {"r"},
    "budget_take_alerts": {"relet_budget_use"},
    # These statements stop at a cap.
    "count_pointers": {"relet_waiting", "relet_scheduled", "relet_ready", "relet_running", "relet_dead"},
    "count_standby_undos": {"relet_waiting"},
    "unused_features": {f"relet_{table}" for table in FEATURE_TABLES.split()},
    "count_finished": {"relet_finished"},
    "queue_scheduled": {"relet_scheduled"},
    "queue_waiting": {"relet_waiting"},
    "queue_dead": {"relet_dead"},
    "dead_unresolved": {"relet_dead"},
    "dead_stats": {"relet_dead"},
    "dead_failures": {"relet_dead"},
    "due_queues": {"b", "h", "l", "q", "e", "n"},  # The last two are scans of partial indexes.
    "health_facts": {"relet_dead", "w", "u", "q"},
}


@pytest.mark.parametrize("name", STATEMENTS)
def test_no_sql_statement_scans_a_large_table_without_a_row_limit(name: str) -> None:
    bed = memory_bed()
    store = bed.open()
    assert isinstance(store, SqliteStore)
    sql = for_sqlite(STATEMENTS[name])
    plan = store._db.driver.execute(  # pyright: ignore[reportPrivateUsage]  no public method exposes a plan
        "explain query plan " + re.sub(r":(?=[a-z])", "$", sql), [None] * len(parameters(sql))
    )
    walked = {found[1] for *_, step in plan if (found := re.match(r"SCAN (\w+)", step))}
    bed.close()
    tables = walked - _derived_table_names(sql)
    assert tables == ALLOWED_SCANS.get(name, set())
    assert not [step for *_, step in plan if "AUTOMATIC" in step], "an index made for this one statement"


def _derived_table_names(sql: str) -> set[str]:
    """Return the names of the statement's common table expressions and `from` subqueries, which are not tables."""
    parts = set(re.findall(r"(\w+)\(\w+(?:, \w+)*\) as ", sql))
    aliases = {alias for part in parts for alias in re.findall(rf"from {part} (\w+)", sql)}
    subqueries = set(re.findall(r"\) ([a-z]\w*)(?=[\s,)]|$)", sql)) - {
        "and",
        "or",
        "from",
        "then",
        "in",
        "as",
        "on",
        "order",
    }
    return parts | aliases | subqueries | {"CONSTANT"}
