"""The reused database is recreated if a test has changed it, and only then."""

import os
from collections.abc import Iterator
from contextlib import closing, suppress

import psycopg
import pytest

from relet import App
from relet.store.open import open_store
from relet.store.postgres.open import migrate_postgres
from tests.support.postgres import Databases
from tests.support.postgres_session import OUTSIDE_URL
from tests.support.reused_database import ReusedDatabase

pytestmark = pytest.mark.skipif(bool(os.environ.get(OUTSIDE_URL)), reason="the tests may make no roles there")


@pytest.fixture
def own(pg: Databases) -> Iterator[ReusedDatabase]:
    made = ReusedDatabase(pg, pg.template("migrated", migrate_postgres))
    yield made
    made.drop()


def name_of(url: str) -> str:
    return url.rpartition("/")[2]


@pytest.mark.slow
def test_database_shared_between_tests_is_recreated_only_after_its_settings_change(
    own: ReusedDatabase, pg: Databases, pg_url: str
) -> None:
    with psycopg.connect(pg.admin_url, autocommit=True) as admin:
        with own.lent() as first:
            admin.execute(f"alter database {name_of(pg_url)} set default_transaction_read_only = on".encode())
        with own.lent() as second:
            admin.execute(f"alter database {name_of(pg_url)} reset all".encode())
            admin.execute(f"alter database {name_of(second)} set default_transaction_read_only = on".encode())
        with own.lent() as third:
            assert name_of(first) == name_of(second) != name_of(third)


def test_reused_connection_keeps_no_settings_listeners_or_locks_from_the_previous_test(own: ReusedDatabase) -> None:
    left = (
        "select pg_backend_pid(), current_setting('work_mem'), (select count(*) from pg_listening_channels()), "
        "(select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid())"
    )
    found = []
    for _ in range(2):
        with own.lent() as url, own.connections.serving(url), closing(open_store(url)) as store:
            connection = store.db.wire.connection
            found.append(connection.execute(left).fetchone())
            store.now()
            connection.execute("set work_mem = 77; listen it; select pg_advisory_lock(1)")
        assert connection.closed
    assert found[0] == found[1]


@pytest.mark.slow
@pytest.mark.parametrize("last", ["begin", "select pg_terminate_backend(pg_backend_pid())"])
def test_connection_that_is_broken_or_left_in_a_transaction_is_not_reused(own: ReusedDatabase, last: str) -> None:
    with own.lent() as url, own.connections.serving(url), closing(open_store(url)) as store:
        connection = store.db.wire.connection
        pid = connection.info.backend_pid
        with suppress(psycopg.OperationalError):
            connection.execute(last)
    assert pid not in own.connections.pids


@pytest.mark.slow
def test_prepared_statements_do_not_leak_between_schemas_on_a_reused_connection(own: ReusedDatabase) -> None:
    with own.lent() as url, own.connections.serving(url):
        for place in (url, f"{url}?schema=two"):
            migrate_postgres(place)
            with App(place) as app:
                app.enqueue_by_name("note", {})
                assert len(app.jobs.list()) == 1
