"""Each migration runs exactly once, even with running workers and concurrent migrators."""

import threading

import psycopg
import pytest

from relet.errors import Contended, SchemaMismatch
from relet.store.db.tables import SchemaStep, newest, steps
from relet.store.postgres import migrate as migration
from relet.store.postgres.address import Address
from relet.store.postgres.db_connection import PostgresDbConnection
from relet.store.postgres.open import migrate_postgres, open_postgres
from relet.store.postgres.store import PostgresStore
from tests.store.helpers import Worker, put_new
from tests.store.postgres.conftest import Raw
from tests.support.waiting import until


@pytest.mark.slow
def test_migrating_an_up_to_date_database_does_nothing(pg_url: str):
    done: list[SchemaStep] = []

    assert migrate_postgres(pg_url, done.append) == newest("postgres")
    assert migrate_postgres(pg_url, done.append) == 0
    assert [step.name for step in done] == [step.name for step in steps("postgres")]


@pytest.mark.slow
def test_concurrent_migrations_apply_each_step_once(pg_url: str):
    counts: list[int] = []
    threads = [threading.Thread(target=lambda: counts.append(migrate_postgres(pg_url))) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert sum(counts) == newest("postgres")


@pytest.mark.slow
def test_two_schemas_in_one_database_are_independent(pg_url: str):
    stores: list[PostgresStore] = []
    for schema in ("relet", "second"):
        assert migrate_postgres(f"{pg_url}?schema={schema}") == newest("postgres")
        stores.append(open_postgres(f"{pg_url}?schema={schema}"))
    put_new(stores[0])

    assert stores[0].ranks(()) == [("default", -1)]
    assert stores[1].ranks(()) == []
    put_new(stores[1], queue="here")
    assert stores[1].ranks(()) == [("here", -1)]
    for store in stores:
        store.close()


@pytest.mark.slow
def test_failed_migration_step_is_rolled_back(pg_url: str, monkeypatch: pytest.MonkeyPatch):
    broken = [SchemaStep(1, "foundation", "create table relet.half (a int); select 1 / 0;")]
    monkeypatch.setattr(migration, "pending", lambda _engine, _version: broken)
    with pytest.raises(Exception, match="division by zero"):
        migrate_postgres(pg_url)
    monkeypatch.undo()

    assert migrate_postgres(pg_url) == newest("postgres")


@pytest.mark.slow
def test_migration_waiting_for_lock_does_not_stall_enqueues(
    url: str, raw: Raw, store: PostgresStore, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(migration, "LOCK_MS", 200)
    monkeypatch.setattr(migration, "_PAUSE_US", (200_000, 200_000))
    step = SchemaStep(newest("postgres") + 1, "wider", "alter table relet.ready add column extra text")
    monkeypatch.setattr(migration, "pending", lambda _engine, version: [step] if version < step.version else [])
    monkeypatch.setattr(SchemaStep, "floor", property(lambda _step: 1))
    with psycopg.connect(url) as reporting:
        reporting.execute("select count(*) from relet.ready")
        counts: list[int] = []
        migrator = threading.Thread(target=lambda: counts.append(migrate_postgres(url)))
        migrator.start()
        waiting = "select 1 from pg_locks where relation = 'relet.ready'::regclass and not granted"
        for _ in range(3):
            until(lambda: raw.execute(waiting).fetchall())
            put_new(store)  # The report is still open, so this succeeds only if the migrator gives way.
        reporting.rollback()
        migrator.join()

    assert counts == [1]


NON_BLOCKING_STEPS = 4
"""The number of initial migration steps that can run while `ready` is being written to."""


@pytest.mark.slow
def test_migration_runs_during_open_write_transaction(pg_url: str, monkeypatch: pytest.MonkeyPatch):
    """Steps that add tables and functions do not wait. Steps that alter `ready` run after the writer has finished."""
    monkeypatch.setattr(migration, "pending", lambda _engine, version: steps("postgres")[:1] if version < 1 else [])
    monkeypatch.setattr(migration, "check", lambda *_: None)
    assert migrate_postgres(pg_url) == 1
    monkeypatch.undo()
    with monkeypatch.context() as beside, psycopg.connect(pg_url) as writing:
        beside.setattr(migration, "pending", lambda _engine, version: steps("postgres")[version:NON_BLOCKING_STEPS])
        beside.setattr(migration, "check", lambda *_: None)
        writing.execute(
            "insert into relet.job values (gen_random_uuid(), 't', 'default', 1, '{}', null, null, 1, null) returning id"
        )
        writing.execute(
            "insert into relet.ready select 1, id, 1, -1, 0, 0, 0, 0, 0, 0, queue, task, null from relet.job"
        )
        assert migrate_postgres(pg_url) == NON_BLOCKING_STEPS - 1
    assert migrate_postgres(pg_url) == newest("postgres") - NON_BLOCKING_STEPS
    store = open_postgres(pg_url)

    assert len(Worker(store).claim()) == 1
    store.close()


def test_migration_raises_a_contention_error_if_it_never_gets_its_table_lock(url: str, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(migration, "LOCK_MS", 20)
    monkeypatch.setattr(migration, "RETRY_TIMEOUT_US", 100_000)
    monkeypatch.setattr(migration, "_PAUSE_US", (10_000, 10_000))
    step = SchemaStep(newest("postgres") + 1, "wider", "alter table relet.ready add column extra text")
    monkeypatch.setattr(migration, "pending", lambda _engine, _version: [step])
    monkeypatch.setattr(SchemaStep, "floor", property(lambda _step: 1))
    with psycopg.connect(url) as reporting:
        reporting.execute("select count(*) from relet.ready")
        with pytest.raises(Contended):
            migrate_postgres(url)


def test_incompatible_newer_schema_is_rejected(url: str, raw: Raw):
    raw.execute("insert into relet.schema_version values (99, 99, 0)")

    with pytest.raises(SchemaMismatch, match="newer Relet"):
        open_postgres(url)
    with pytest.raises(SchemaMismatch, match="newer Relet"):
        migrate_postgres(url)


def test_compatible_newer_schema_is_accepted(url: str, raw: Raw):
    raw.execute("insert into relet.schema_version values (99, 1, 0)")

    open_postgres(url).close()


def test_empty_database_has_schema_version_zero(pg_url: str):
    db = PostgresDbConnection(Address.parse(pg_url))

    assert migration.version(db) == (0, 0)
    db.close()


def test_monitoring_views_can_be_queried(store: PostgresStore, raw: Raw):
    put_new(store)

    assert raw.execute("select queue_name, waiting, active from relet.v_queues").fetchall() == [("default", 1, 0)]
    for view in ("v_leases", "v_workers"):
        assert raw.execute(f"select * from relet.{view}".encode()).fetchall() == []
