"""Relet's tables under a team's own tools: migration services, logical slots, restores and two-phase commit."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from relet import App, Flow
from relet.clock import DAY
from relet.job.job import Options
from relet.operations.doctor.examine import check_store
from relet.records.status import Finding
from relet.store.postgres.open import migrate_postgres, open_postgres
from relet.store.postgres.store import PostgresStore
from tests.docs.pages import ROOT
from tests.store.helpers import Worker, put, put_new
from tests.store.postgres.conftest import Raw
from tests.store.postgres.test_privileges import CreateRole, create_role, url_for
from tests.store.postgres.test_retention import WEEK, Calendar
from tests.support.old_schema import migrate_to
from tests.support.postgres import PostgresServer
from tests.support.waiting import until

__all__ = ["create_role"]

KEYLESS = """select relname from pg_class c where relnamespace = 'relet'::regnamespace and relkind in ('r', 'p')
             and not exists (select from pg_index where indrelid = c.oid and indisprimary)"""


@pytest.fixture
def url(new_migrated_pg_url: str) -> str:
    return new_migrated_pg_url


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    settings = {"wal_level": "logical", "max_prepared_transactions": "2", "fsync": "off"}
    with PostgresServer.launch(settings=settings) as launched:
        yield launched


def new_store_on(server: PostgresServer) -> str:
    url = server.url(server.create_database())
    migrate_postgres(url)
    return url


def findings(url: str, check: str) -> list[Finding]:
    with App(url) as app, closing(app.open_store()) as store:
        return [finding for finding in check_store(store, app.settings, app.clock) if finding.check == check]


def names_behind(raw: Raw) -> list[object]:
    return [name for (name,) in raw.execute("select name from relet.sequences_behind(100)")]


def test_every_table_has_a_primary_key(raw: Raw):
    assert raw.execute(KEYLESS).fetchall() == []


@pytest.mark.slow
@pytest.mark.parametrize("has_own_key", [False, True])
def test_migration_builds_no_index_and_accepts_an_administrators_key(pg_url: str, has_own_key: bool):
    files = "select pg_relation_filenode(indexrelid) from pg_index where indrelid = 'relet.ready'::regclass order by 1"
    migrate_to(pg_url, 52)
    with psycopg.connect(pg_url, autocommit=True) as raw:
        assert raw.execute(KEYLESS).fetchall() == [("ready",)]
        if has_own_key:
            raw.execute("alter table relet.ready add primary key (job_id)")
        before = raw.execute(files).fetchall()

        migrate_to(pg_url, 53)

        assert raw.execute(KEYLESS).fetchall() == []
        assert raw.execute(files).fetchall() == before


@pytest.mark.system
def test_partitions_stay_as_they_are_only_while_this_database_has_a_lasting_slot_of_another_plugin(
    server: PostgresServer,
):
    url = new_store_on(server)
    create_slot = "select pg_create_logical_replication_slot(%s, %s, %s)"
    with psycopg.connect(server.admin_url, autocommit=True) as other:
        other.execute(create_slot, ("elsewhere", "test_decoding", False))
    with psycopg.connect(url, autocommit=True) as raw, closing(open_postgres(url)) as store:
        for slot in (
            ("native", "pgoutput", False),
            ("brief", "test_decoding", True),
            ("service", "test_decoding", False),
        ):
            raw.execute(create_slot, slot)
        calendar = Calendar(raw, store)
        worker = Worker(store, lease_us=100 * DAY)
        copied = calendar.partitions()
        for days_us in (5 * DAY, WEEK + 4 * DAY):  # The second job has no daily partition.
            put(store, calendar.new())
            worker.end(worker.take())
            calendar.advance(days_us)

        assert calendar.partitions() == copied
        assert calendar.rows("job") == 0
        (finding,) = findings(url, "replication")
        assert finding.level == "note"
        assert re.search("slot service may.*row by row", finding.found + finding.next)

        raw.execute("select pg_drop_replication_slot('service')")
        calendar.advance(DAY)
        assert calendar.partitions()[-1] > copied[-1]


def test_check_covers_every_sequence(raw: Raw):
    ((source,),) = raw.execute("select prosrc from pg_proc where oid = 'relet.sequences_behind'::regproc")
    sequences = raw.execute("select sequencename from pg_sequences where schemaname = 'relet'")

    assert set(re.findall(r"'relet\.(\w+_seq)'", str(source))) == {name for (name,) in sequences}


def become_copy(raw: Raw) -> None:
    raw.execute("update relet.origin set marker_id = 1")


@pytest.mark.slow
@pytest.mark.parametrize("schema", ["relet", "shop_jobs"])
def test_opening_a_store_advances_all_sequences(pg_url: str, schema: str):
    url = f"{pg_url}?schema={schema}"
    migrate_postgres(url)
    names = ["event_seq", "order_seq", "ready_seq", "inbox_id_seq"]
    behind = f"select split_part(name, '.', 2) from {schema}.sequences_behind()".encode()
    with App(url) as app, psycopg.connect(pg_url, autocommit=True) as raw:

        @app.task(name="post")
        def post() -> None: ...

        app.emit("approved")
        post.enqueue()
        for _ in range(3):
            post.options(order="account").enqueue()
        raw.execute(f"insert into {schema}.inbox (task) values ('post')".encode())
        for name in names:
            raw.execute(f"alter sequence {schema}.{name} restart".encode())
        assert [name for (name,) in raw.execute(behind)] == names

        app.open_store().close()

        assert raw.execute(behind).fetchall() == []


def fall_behind(store: PostgresStore, raw: Raw) -> None:
    put_new(store)
    raw.execute("alter sequence relet.ready_seq restart")
    assert names_behind(raw)


def test_reconnecting_advances_the_sequences_before_the_next_job(store: PostgresStore, raw: Raw):
    fall_behind(store, raw)
    others = "from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()"
    raw.execute(f"select pg_terminate_backend(pid, 10000) {others} and backend_type = 'client backend'".encode())

    put_new(store)

    assert raw.execute("select seq from relet.ready order by job_id").fetchall() == [(1,), (2,)]


def test_opening_leaves_sequences_alone_that_are_ahead(url: str, store: PostgresStore, raw: Raw):
    put_new(store)
    raw.execute("select setval('relet.ready_seq', 5000)")

    open_postgres(url).close()

    assert raw.execute("select last_value from relet.ready_seq").fetchone() == (5000,)


@pytest.mark.slow
def test_locked_table_postpones_the_check_of_sequences_to_the_next_connection(url: str, store: PostgresStore, raw: Raw):
    fall_behind(store, raw)
    with raw.transaction():
        raw.execute("lock table relet.event")
        open_postgres(url).close()
        assert names_behind(raw)

    open_postgres(url).close()

    assert not names_behind(raw)


@pytest.mark.slow
def test_opening_waits_for_another_process_that_advances_the_sequences(url: str, store: PostgresStore, raw: Raw):
    fall_behind(store, raw)
    has_waited = "select from pg_locks where locktype = 'advisory' and clock_timestamp() > waitstart + '300ms'"
    with ThreadPoolExecutor() as threads, raw.transaction():
        raw.execute("select pg_advisory_xact_lock(hashtext('relet sequences'), 'relet.job'::regclass::integer)")
        opening = threads.submit(open_postgres, url)
        until(lambda: opening.done() or raw.execute(has_waited).fetchall())
        assert not opening.done()
        raw.execute("select setval('relet.ready_seq', 5000)")
    opening.result().close()

    assert raw.execute("select last_value from relet.ready_seq").fetchone() == (5000,)


@pytest.mark.slow
def test_adoption_advances_a_sequence_that_only_a_waiting_flow_is_ahead_of(url: str, raw: Raw, store: PostgresStore):
    with App(url) as app:

        @app.task(name="expense")
        def expense(flow: Flow) -> bool:
            return flow.wait_for("approved", bool, timeout="7d")

        raw.execute("select setval('relet.event_seq', 5000)")
        job = expense.enqueue()
        with app.worker():
            until(lambda: job.state == "scheduled")
        raw.execute("alter sequence relet.event_seq restart")

        store.adopt(nothing_lost=True)

        with app.worker():
            app.emit("approved")
            assert job.result("45s") is True


@pytest.mark.slow
def test_migration_advances_the_sequences_of_a_store_that_was_moved_before(pg_url: str):
    migrate_to(pg_url, 60)
    with psycopg.connect(pg_url, autocommit=True) as raw:
        raw.execute("insert into relet.inbox (task) values ('post'); alter sequence relet.inbox_id_seq restart")
        assert names_behind(raw)

        migrate_postgres(pg_url)

        assert not names_behind(raw)


def test_fair_positions_and_a_sequence_that_was_restarted_high_enough_are_not_reported(store: PostgresStore, raw: Raw):
    put_new(store)
    for _ in range(3):
        put_new(store, queue="fair", options=Options(fair="acme"))
    assert raw.execute("select max(seq) > 100 from relet.ready").fetchone() == (True,)

    raw.execute("alter sequence relet.ready_seq restart with 2")
    assert names_behind(raw) == []

    raw.execute("alter sequence relet.ready_seq restart with 1")
    assert names_behind(raw) == ["relet.ready_seq"]


@pytest.mark.slow
def test_reader_opens_a_copy_but_only_a_writer_advances_its_sequences(
    url: str, store: PostgresStore, raw: Raw, create_role: CreateRole
):
    grants = "grant usage on schema relet to {role}; grant select on all sequences in schema relet to {role}"
    role = create_role(grants + "; grant select on all tables in schema relet to {role}")
    put_new(store)
    raw.execute("alter sequence relet.ready_seq restart")
    become_copy(raw)
    assert [finding.level for finding in findings(url_for(url, role), "copy")] == ["bad"]
    assert names_behind(raw)

    raw.execute(f"grant insert on relet.job to {role}".encode())
    open_postgres(url_for(url, role)).close()
    assert not names_behind(raw)


@pytest.mark.slow
def test_check_of_sequences_reads_a_bounded_number_of_rows(url: str, store: PostgresStore):
    rows_read = (
        "select sum(pg_stat_get_xact_tuples_returned(oid)) from pg_class where relnamespace = 'relet'::regnamespace"
    )
    with App(url) as app:

        @app.task(name="post")
        def post() -> None: ...

        app.enqueue_many([call for _ in range(2000) for call in (post.call(), post.options(order="account").call())])
    with vars(store)["_db"].read() as tx:
        tx.connection.execute("select * from relet.sequences_behind(100)")
        ((read,),) = tx.connection.execute(rows_read)

    assert 100 <= read <= 1000


def test_doctor_says_how_to_restore_if_dbbackup_is_installed(url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    assert findings(url, "restore") == []
    (tmp_path / "dbbackup.py").touch()
    monkeypatch.syspath_prepend(tmp_path)

    (finding,) = findings(url, "restore")

    assert finding.level == "note"
    assert 'alter schema "relet" rename' in finding.next
    assert findings(f"sqlite:///{tmp_path}/jobs.db", "restore") == []


@pytest.mark.system
def test_two_phase_commit_needs_the_documented_setting(server: PostgresServer):
    (setting,) = re.findall("`(set local relet_wake.+?)`", (ROOT / "docs/reference/atomic-tasks.md").read_text())
    url = new_store_on(server)
    with App(url) as app, psycopg.connect(url) as connection, closing(open_postgres(url)) as store:

        @app.task(name="mail")
        def mail() -> None: ...

        Worker(store)
        connection.execute("""update relet.session set asleep = 1, tasks = '["mail"]', queues = '[]'""")
        connection.commit()
        connection.execute("select")
        mail.options(tx=connection).enqueue()
        with pytest.raises(psycopg.Error, match="cannot PREPARE"):
            connection.execute("prepare transaction 'refused'")

        connection.tpc_begin("accepted")
        connection.execute(setting)
        job = mail.options(tx=connection).enqueue()
        connection.tpc_prepare()
        connection.tpc_commit()

        assert job.state == "ready"


def test_doctor_names_a_prepared_transaction_that_blocks_vacuum(
    server: PostgresServer, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("relet.operations.doctor.engine.OLD_SNAPSHOT_TRANSACTIONS", 10)
    url = new_store_on(server)
    with psycopg.connect(url, autocommit=True) as raw, psycopg.connect(url) as innocent:
        raw.execute("begin; select pg_current_xact_id(); prepare transaction 'ann''s'")
        for _ in range(20):
            raw.execute("select pg_current_xact_id()")
        innocent.execute("set transaction isolation level repeatable read; select 1")

        (finding,) = findings(url, "transactions")
        raw.execute(finding.next.partition(": ")[2].encode())

    assert "the prepared transaction" in finding.found
    assert findings(url, "transactions") == []
