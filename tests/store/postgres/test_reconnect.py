"""The store reconnects transparently after a lost connection, a server restart or a switchover."""

import threading
from collections.abc import Callable, Iterator
from urllib.parse import urlsplit

import psycopg
import pytest

from relet.clock import SECOND, ManualClock
from relet.errors import SettingsError, StoreUnavailable
from relet.store.connections.connectivity import ReconnectWindow
from relet.store.port.rows import JobFilter
from relet.store.postgres.open import migrate_postgres, open_postgres
from relet.store.postgres.store import PostgresStore
from tests.store.helpers import IDS, Worker, ids, new, put_new
from tests.store.postgres.conftest import Raw
from tests.store.postgres.test_hosts import multi_host_url
from tests.support.postgres import PostgresServer
from tests.support.proxy import FRONTEND, PostgresProxy

Open = Callable[..., PostgresStore]

METHODS: dict[str, Callable[[PostgresStore, bytes], object]] = {
    "enqueue": lambda store, _: store.enqueue([new()]),
    "enqueue with keys": lambda store, _: store.enqueue([new(unique="k"), new(unique="l")]),
    "read a job": lambda store, job: store.insights.job(job),
    "list jobs": lambda store, _: store.insights.jobs(JobFilter()),
    "count": lambda store, _: store.insights.counts(),
    "cancel": lambda store, job: store.cancel(job, "no longer wanted", "ann", 0),
    "pause a queue": lambda store, _: store.pause_queue("default", "ann", "", None),
    "remember a request": lambda store, _: store.begin_once("s", "k", "r", IDS.job()),
    "ask the time": lambda store, _: store.now(),
    "begin a transaction": lambda store, _: store.begin().roll_back(),
}


@pytest.fixture(autouse=True)
def retry_slow_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Retry a call even if a busy machine made its first attempt slow."""
    monkeypatch.setattr("relet.store.db.contention.SLOW_ATTEMPT_US", 100 * SECOND)


@pytest.fixture
def proxy(url: str) -> Iterator[PostgresProxy]:
    with PostgresProxy(url) as between:
        yield between


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS)
def test_store_method_reconnects_after_connection_was_terminated(method: str, store: PostgresStore, raw: Raw):
    job = put_new(store)
    mine = store._db.wire.connection.info.backend_pid
    raw.execute("select pg_terminate_backend(%s, 5000)", (mine,))

    METHODS[method](store, job)

    assert store._db.wire.connection.info.backend_pid != mine


@pytest.mark.slow
@pytest.mark.parametrize("method", [*METHODS][1:-2])
def test_store_call_is_retried_if_the_connection_is_lost_before_anything_is_written(
    method: str, open_store: Open, proxy: PostgresProxy
):
    store = open_store(proxy.url)
    job = put_new(store)
    METHODS["read a job"](store, job)
    trap = proxy.trap(FRONTEND, kind=b"B")

    METHODS[method](store, job)

    assert trap.sprung.is_set()


def test_transaction_is_retried_if_connection_is_lost_at_begin(open_store: Open, proxy: PostgresProxy):
    store = open_store(proxy.url)
    worker = Worker(store)
    trap = proxy.trap(FRONTEND, containing=b"begin")

    assert worker.renew().live
    assert trap.sprung.is_set()


@pytest.mark.slow
def test_enqueue_waits_for_the_database_server_to_restart(own_pg: PostgresServer):
    url = own_pg.url(own_pg.create_database())
    migrate_postgres(url)
    store = open_postgres(url, ReconnectWindow(ManualClock()))  # The window stays open, however slow the restart is.
    own_pg.stop()
    back = threading.Timer(1, own_pg.start)
    back.start()

    put_new(store)

    back.join()
    assert len(store.insights.jobs(JobFilter())) == 1
    store.close()


def test_reconnect_timeout_starts_afresh_for_each_outage(url: str, proxy: PostgresProxy):
    absence = ReconnectWindow(ManualClock(), 0)
    patient = ReconnectWindow(waits := ManualClock(), SECOND)
    assert patient.left_us() == 0, "the server was never reached"
    patient.end()
    assert patient.left_us() == SECOND
    waits.advance(SECOND // 2)
    assert patient.left_us() == SECOND // 2
    waits.advance(SECOND)
    assert patient.left_us() < 0
    patient.end()
    assert patient.left_us() == SECOND

    store = open_postgres(proxy.url, absence)
    proxy.refuse()
    with pytest.raises(StoreUnavailable, match="Nothing was written"):
        store.enqueue([new()])
    proxy.restore()
    put_new(store)
    store.close()


def test_first_connection_to_unreachable_server_fails_immediately(url: str, proxy: PostgresProxy):
    proxy.refuse()
    endless = ReconnectWindow(ManualClock())  # Its clock stands still, so a call that waited would never return.

    with pytest.raises(StoreUnavailable):
        open_postgres(proxy.url, endless)


@pytest.fixture
def pair_url(url: str, own_pg: PostgresServer) -> str:
    """Return a URL with two servers, of which `own_pg` is the first."""
    name = urlsplit(url).path.removeprefix("/")
    with psycopg.connect(own_pg.admin_url, autocommit=True) as admin:
        admin.execute(f'create database "{name}"'.encode())
    migrate_postgres(own_pg.url(name))
    return multi_host_url(own_pg.url(name), url)


@pytest.mark.slow
def test_producer_reader_and_worker_all_move_to_the_new_primary_after_a_switchover(
    pair_url: str, own_pg: PostgresServer, store: PostgresStore
):
    producer, reader, worker = (open_postgres(pair_url) for _ in range(3))
    first = put_new(producer)
    assert reader.insights.job(first) is not None
    own_pg.make_read_only()

    second = put_new(producer)
    assert store.insights.job(second) is not None
    assert reader.insights.job(first) is None
    assert reader.insights.job(second) is not None
    assert ids(Worker(worker).claim()) == [second]
    for one in (producer, reader, worker):
        one.close()


@pytest.mark.slow
def test_read_only_server_serves_reads_while_no_primary_exists(own_pg: PostgresServer):
    url = own_pg.url(own_pg.create_database())
    migrate_postgres(url)
    store = open_postgres(url, ReconnectWindow(ManualClock(), 0))
    job = put_new(store)
    own_pg.make_read_only()

    for _ in range(2):
        with pytest.raises(StoreUnavailable, match="read-only"):
            put_new(store)
        assert store.insights.job(job) is not None
    store.close()


def test_migration_rejects_too_old_server_and_names_its_version(url: str):
    with PostgresProxy(url, version="13.4") as old, pytest.raises(SettingsError, match="PostgreSQL 13; Relet needs 14"):
        migrate_postgres(old.url)


def test_store_reconnects_when_its_prepared_statements_are_lost(store: PostgresStore):
    before = store.now()
    store.db.wire.command(b"deallocate all")

    assert store.now() >= before
