"""Test a worker whose PostgreSQL server keeps its connections but accepts no new ones, as a full server does."""

# pyright: reportPrivateUsage=false

from collections.abc import Iterator
from contextvars import copy_context
from pathlib import Path

import psycopg
import pytest

from relet import App
from relet.errors import Contended
from relet.settings import Settings
from relet.store.port.store import Store
from relet.store.postgres.open import migrate_postgres
from relet.store.postgres.store import PostgresStore
from relet.work.maintenance import maintenance_tasks
from relet.work.worker import Worker
from tests.support.postgres import PostgresServer
from tests.support.proxy import PostgresProxy
from tests.support.units import HOUR, MS, SECOND
from tests.support.waiting import until

pytestmark = pytest.mark.slow


class BlockableTask:
    """A maintenance task that can fail as if it had waited too long for a lock."""

    name = "blockable"
    every_us = HOUR

    def __init__(self, *, is_blocked: bool) -> None:
        self.is_blocked = is_blocked
        self.has_run = False

    def run(self, store: Store) -> None:
        self.has_run = True
        if self.is_blocked:
            raise Contended("lock timeout")


@pytest.fixture
def worker(migrated_pg_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Worker]:
    # On a slow host, the heartbeat must not give up waiting for the shared connection and open its own.
    monkeypatch.setattr("relet.work.heartbeat_thread.MAX_BORROW_WAIT_US", HOUR)
    with PostgresProxy(migrated_pg_url) as proxy, App(proxy.url) as app:
        app.task(name="never")(lambda: None)
        settings = Settings.load({"url": proxy.url, "lock_dir": str(tmp_path), "lease": "30m"}, env={}, cwd=tmp_path)
        task = BlockableTask(is_blocked=False)
        with Worker(app, settings, chores=lambda parts: [*maintenance_tasks(parts), task]) as started:
            until(lambda: task.has_run)
            proxy.refuse_new()
            yield started


def test_heartbeat_needs_no_new_connection_after_a_maintenance_task_fails(worker: Worker) -> None:
    copy_context().run(worker._maintenance.run_once, BlockableTask(is_blocked=True))

    thread = worker._heartbeat_thread
    renewed_at = thread.heartbeat.accepted_at
    thread.check_session()
    until(lambda: thread.heartbeat.accepted_at > renewed_at)


def test_stopping_worker_unregisters_even_if_the_server_has_no_free_connections(
    worker: Worker, migrated_pg_url: str
) -> None:
    worker.drain()

    with psycopg.connect(migrated_pg_url, autocommit=True) as db:
        until(lambda: db.execute("select from relet.session where ended_at is null").rowcount == 0)


class WaitingTask:
    """A maintenance task that, once enabled, runs one statement that does not end by itself."""

    name = "waiting"
    every_us = SECOND

    def __init__(self) -> None:
        self.is_enabled = False

    def run(self, store: PostgresStore) -> int:
        if self.is_enabled:
            self.is_enabled = False
            with store.db.write() as tx, tx.connection.extended_deadline(HOUR):
                tx.connection.execute(b"set local statement_timeout = 0; select pg_sleep(3600)")
        return 10 * MS


def test_heartbeat_borrows_a_connection_when_the_database_refuses_new_ones(
    own_pg: PostgresServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("relet.work.heartbeat_thread.KEEP_OWN_CONNECTION_US", 0)
    database = own_pg.create_database()
    url = own_pg.url(database)
    migrate_postgres(url)
    settings = Settings.load({"url": url, "lock_dir": str(tmp_path), "lease": "30m"}, env={}, cwd=tmp_path)
    task = WaitingTask()
    with App(url) as app, psycopg.connect(own_pg.admin_url, autocommit=True) as admin:
        app.task(name="never")(lambda: None)
        with Worker(app, settings, chores=lambda parts: [*maintenance_tasks(parts), task]) as worker:
            thread = worker._heartbeat_thread
            until(lambda: worker.status().holds_lease and worker._maintenance._store is not None)
            admin.execute(f"alter database {database} allow_connections false".encode())
            until(lambda: thread.check_session() or thread._connection.opened is None)
            task.is_enabled = True
            until(lambda: admin.execute("select from pg_stat_activity where wait_event = 'PgSleep'").rowcount)

            renewed_at = thread.heartbeat.accepted_at
            thread.check_session()
            until(lambda: thread.heartbeat.accepted_at > renewed_at)
            admin.execute(f"alter database {database} allow_connections true".encode())
