"""These tests fail when the schema gains state that `relet move` would not carry over. See `store/move/DESIGN.md`."""

from contextlib import closing

import pytest

from relet.store.db.tables import table_names
from relet.store.move.database import COPIED, COUNTERS, NOT_COPIED, OWNER_COLUMNS
from relet.store.move.postgres import DERIVED_SEQUENCES, SUSPENDED_TRIGGERS
from relet.store.move.protocol import open_database
from tests.move.conftest import NewStore
from tests.move.office import CACHED_COLUMNS, run_sql

COMPATIBLE_TYPES = {
    "BLOB": {"uuid"},
    "TEXT": {"text"},
    "ANY": {"text"},
    "INTEGER": {"smallint", "integer", "bigint"},
    "REAL": {"double precision"},
}


def test_every_table_is_listed_as_either_copied_or_not_copied_by_a_move():
    default_partitions = {"job_other", "finished_other"}
    ours = (table_names("sqlite") | table_names("postgres")) - default_partitions
    assert sorted([*COPIED, *NOT_COPIED]) == sorted(ours)


@pytest.mark.slow
def test_every_copied_table_has_a_key_and_matching_columns_in_sqlite_and_postgres(
    new_store: NewStore, migrated_pg_url: str
):
    with (
        closing(open_database(new_store("sqlite"))) as file,
        closing(open_database(migrated_pg_url)) as server,
        file.read() as file_tx,
        server.read() as server_tx,
    ):
        for table in COPIED:
            sqlite, postgres = file_tx.layout(table), server_tx.layout(table)
            assert {(table, name) for name in sqlite.types.keys() ^ postgres.types.keys()} <= CACHED_COLUMNS
            assert all(postgres.types[name] in COMPATIBLE_TYPES[kind] for name, kind in sqlite.types.items()), table
            assert postgres.key, table
            assert sqlite.key[0] == OWNER_COLUMNS.get(table, sqlite.key[0])


def test_moving_a_database_covers_every_sequence_and_counter_in_the_schema(new_store: NewStore, migrated_pg_url: str):
    sequences = run_sql(migrated_pg_url, "select sequencename from pg_sequences where schemaname = 'relet'")
    assert {name for (name,) in sequences} == {*DERIVED_SEQUENCES, *(f"{name}_seq" for name in COUNTERS)}
    assert {name for (name,) in run_sql(new_store("sqlite"), "select name from relet.counter")} == set(COUNTERS)


def test_move_disables_every_insert_trigger_that_is_not_known_to_be_harmless(new_store: NewStore, migrated_pg_url: str):
    harmless = {"ready_ring", "ready_commit", "limit_changed", "tell", "tell_new", "order_arrived", "tasks_changed"}
    harmless |= {"second_origin"}
    triggers = run_sql(migrated_pg_url, "select tgname from pg_trigger where tgtype & 4 <> 0")
    assert {name for (name,) in triggers} - harmless == set(SUSPENDED_TRIGGERS.values())
    on_insert = "select name from sqlite_master where type = 'trigger' and sql like '% insert on %'"
    harmless = {"relet_share_begins", "relet_ready_numbered", "relet_event_numbered"}
    assert {name for (name,) in run_sql(new_store("sqlite"), on_insert)} <= harmless
