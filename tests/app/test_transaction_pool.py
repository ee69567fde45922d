"""`app.transaction()` reuses its PostgreSQL connections, and no block sees what an earlier one has changed on them."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier
from typing import Any

import psycopg
import pytest
from psycopg.rows import dict_row

from relet import App
from relet.store.connections.lender import MAX_IDLE

STATE = """
select pg_backend_pid(), current_user, current_setting('search_path'), to_regclass('pg_temp.scratch'),
       (select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()),
       (select count(*) from pg_cursors where name = 'kept'), (select count(*) from pg_listening_channels())
"""


@pytest.fixture
def app(migrated_pg_url: str) -> Iterator[App]:
    with App(migrated_pg_url) as made:
        yield made


def server_pid(app: App) -> int:
    with app.transaction() as db:
        return db.info.backend_pid


def test_pooled_connection_is_reset_before_the_next_transaction_reuses_it(app: App) -> None:
    with app.transaction() as db:
        before = db.execute(STATE).fetchone()
        db.execute("create temp table scratch (); declare kept cursor with hold for select 1; listen news")
        db.execute("select pg_advisory_lock(7); set search_path = tenant; set role pg_monitor")
        db.row_factory = dict_row

    with app.transaction() as db:
        assert db.execute(STATE).fetchone() == before


def test_connection_from_a_finished_transaction_block_cannot_be_used_in_the_next_block(app: App) -> None:
    with app.transaction() as old:
        cursor = old.cursor()

    with app.transaction() as db:
        for stale in (old, cursor):
            with pytest.raises(psycopg.OperationalError, match="closed"):
                stale.execute("select 1")
        old.close()
        assert db.execute("select 1").fetchone() == (1,)


def test_connection_is_reused_after_a_rollback(app: App) -> None:
    pid = server_pid(app)
    with pytest.raises(psycopg.errors.DivisionByZero), app.transaction() as db:
        db.execute("select 1 / 0")

    assert server_pid(app) == pid


@pytest.mark.parametrize("sql", ["prepare mine as select 1", "deallocate all"])
def test_transaction_block_can_prepare_or_deallocate_statements_without_breaking_later_enqueues(
    app: App, sql: str
) -> None:
    for _ in range(2):
        with app.transaction() as db:
            app.enqueue_by_name("ship", {})
            db.execute(sql)

    assert len(app.jobs.list()) == 2


def test_connection_that_died_while_idle_is_replaced(app: App) -> None:
    pid = server_pid(app)
    with psycopg.connect(app.url) as admin:
        admin.execute("select pg_terminate_backend(%s, 30000)", [pid])

    assert server_pid(app) != pid


def test_transaction_pool_keeps_a_limited_number_of_idle_connections_and_closes_them_with_the_app(app: App) -> None:
    together = Barrier(MAX_IDLE + 2)

    def use(_: int) -> Any:
        with app.transaction() as db:
            together.wait(30)
            return db.pgconn

    with ThreadPoolExecutor(together.parties) as threads:
        used = list(threads.map(use, range(together.parties)))
    assert 0 < sum(pgconn.status == psycopg.pq.ConnStatus.OK for pgconn in used) <= MAX_IDLE

    with app.transaction():
        app.close()
    assert {pgconn.status for pgconn in used} == {psycopg.pq.ConnStatus.BAD}
