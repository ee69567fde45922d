"""PostgreSQL is killed, full, read-only, unresponsive, slow, or behind a pooler.

No job may be lost, and recovery must need no operator.
"""

import os
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pytest

from relet import State
from relet.errors import OutcomeUnknown, StoreError, StoreFull, StoreUnavailable
from relet.job.job import NewJob
from relet.store.connections import commit_queue
from relet.store.open import open_store
from relet.store.port.store import Store
from relet.store.postgres import connection as pg_connection
from relet.store.postgres.open import migrate_postgres
from tests.crash import tasks
from tests.crash.harness import Harness
from tests.store.helpers import IDS
from tests.support.postgres import PostgresServer
from tests.support.programs import require_program
from tests.support.proxy import BACKEND, FRONTEND, PostgresProxy
from tests.support.waiting import until
from tests.work.timing import BUSY_HEARTBEAT


@contextmanager
def through(harness: Harness, url: str) -> Iterator[None]:
    """Make the app connect to its store through `url` within this block."""
    settings = tasks.app.settings
    tasks.app.settings = settings.override({"url": url})
    try:
        yield
    finally:
        tasks.app.settings = settings


def jobs(harness: Harness) -> int:
    return int(harness.rows("select count(*) from relet.job")[0][0])


# ── lost replies ──
@pytest.mark.slow
@pytest.mark.parametrize("side", [FRONTEND, BACKEND])
def test_enqueue_creates_only_one_job_when_it_retries_after_the_database_reply_is_lost(
    pg_harness: Harness, side: Any
) -> None:
    with PostgresProxy(pg_harness.url) as proxy, through(pg_harness, proxy.url):
        tasks.add.enqueue(1, 1)
        trap = proxy.trap(side, kind=b"S" if side == FRONTEND else b"C", when="after" if side == FRONTEND else "before")
        job = tasks.add.enqueue(1, 2)
        assert trap.sprung.is_set()
        assert jobs(pg_harness) == 2
        assert pg_harness.row(job).state is State.READY
    pg_harness.worker()
    assert job.result("45s") == 3


@pytest.mark.slow
def test_retrying_an_enqueue_after_a_lost_reply_does_not_duplicate_the_job(
    pg_harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commit_queue, "RETRY_DELAYS_US", (10_000, 20_000))
    job = NewJob(IDS.job(), tasks.add.name, args='{"a":1,"b":2}')
    with PostgresProxy(pg_harness.url) as proxy, through(pg_harness, proxy.url):
        tasks.add.enqueue(1, 1)
        trap = proxy.trap(BACKEND, kind=b"C")
        proxy.refuse_new()  # The first try uses the open connection, and every retry needs a new one.
        with pytest.raises(OutcomeUnknown, match="may or may not have been enqueued"):
            tasks.app._shared_store.enqueue([job])
        assert trap.sprung.is_set()
        proxy.restore()
        tasks.app._shared_store.enqueue([job])
        tasks.app._shared_store.enqueue([job])
    assert jobs(pg_harness) == 2
    pg_harness.worker()
    assert tasks.app.job(str(_uuid(job)), tasks.add).result("45s") == 3


def _uuid(job: NewJob) -> Any:
    from uuid import UUID

    return UUID(bytes=job.id)


# ── the server dies ───────────────────────────────────────────────────────────────────────────────────────────────────
class Producer(threading.Thread):
    """A thread that enqueues jobs until `finish` is called, and records store errors instead of raising them."""

    def __init__(self, harness: Harness) -> None:
        super().__init__(daemon=True)
        self.acknowledged: list[Any] = []
        self.refused: list[Exception] = []
        self._harness = harness
        self._over = threading.Event()

    def run(self) -> None:
        while not self._over.is_set():
            try:
                self.acknowledged.append(tasks.work.enqueue(self._harness.marks_path))
            except StoreError as error:
                self.refused.append(error)
                self._over.wait(0.02)

    def finish(self) -> None:
        self._over.set()
        self.join(30)
        assert not self.is_alive()


@pytest.mark.slow
def test_killing_the_database_server_loses_no_enqueued_job_and_the_worker_survives(
    own_server_harness: Harness, own_pg: PostgresServer
) -> None:
    worker = own_server_harness.process(lease="5s").ready()
    producers = [Producer(own_server_harness) for _ in range(2)]
    for producer in producers:
        producer.start()
    try:
        for round_ in range(1, 4):
            until(lambda: len(own_server_harness.marks("ended")) > 30 * round_)  # noqa: B023  called immediately
            own_pg.kill()
            own_pg.start()
    finally:  # A producer that went on would write to the stores of later tests.
        for producer in producers:
            producer.finish()
    acknowledged = [job for producer in producers for job in producer.acknowledged]
    until(lambda: _all_ended(own_server_harness))
    rows = [own_server_harness.row(job) for job in acknowledged]
    assert {row.state for row in rows} == {State.SUCCEEDED}
    assert {(row.attempt, row.crashes) for row in rows} == {(0, 0)}
    assert worker.is_alive
    assert not worker.events_named("worker.defect")
    refused = [error for producer in producers for error in producer.refused]
    assert all(isinstance(error, StoreUnavailable | OutcomeUnknown) for error in refused)
    finished = {mark.job for mark in own_server_harness.marks("ended")}
    assert {str(job.id) for job in acknowledged} <= finished


def _all_ended(harness: Harness) -> bool:
    try:
        return (
            harness.rows("select count(*) from relet.job")[0] == harness.rows("select count(*) from relet.finished")[0]
        )
    except psycopg.Error:
        return False


@pytest.mark.slow
def test_transactional_task_succeeds_on_its_first_attempt_after_a_database_restart(
    own_server_harness: Harness, own_pg: PostgresServer
) -> None:
    """Connections for task transactions are pooled, and the pooled connection is dead after the restart."""
    own_server_harness.rows("create table effect (job text, epoch integer)")
    worker = own_server_harness.worker(slots="2", lease="5s")
    assert tasks.pay.enqueue(own_server_harness.marks_path).result("45s") == "paid"
    own_pg.kill()
    own_pg.start()
    until(lambda: own_server_harness.events_named("store.back"))
    until(lambda: not worker.status().ailments)
    job = tasks.pay.enqueue(own_server_harness.marks_path)
    row = own_server_harness.ended(job)
    assert (row.state, row.attempt) == (State.SUCCEEDED, 0)


@pytest.mark.slow
def test_database_outage_when_a_task_opens_a_transaction_costs_no_attempt(
    own_server_harness: Harness, own_pg: PostgresServer
) -> None:
    own_server_harness.rows("create table effect (job text, epoch integer)")
    own_server_harness.worker(lease="60s")
    job = tasks.pay_when_told.enqueue(own_server_harness.marks_path)
    until(lambda: own_server_harness.marks("began"))
    own_pg.kill()
    Path(f"{own_server_harness.marks_path}.go").touch()
    until(lambda: own_server_harness.marks("refused"))
    own_pg.start()
    row = own_server_harness.ended(job)
    assert (row.state, row.epoch, row.attempt) == (State.SUCCEEDED, 2, 0)
    assert own_server_harness.rows("select epoch from effect") == [(2,)]


# ── the server refuses ──
def _alter(harness: Harness, setting: str) -> None:
    """Change a default of the test database, and terminate existing connections so that it takes effect."""
    name = urlsplit(harness.url).path[1:]
    with psycopg.connect(harness.url, autocommit=True) as raw:
        raw.execute("set default_transaction_read_only = off")
        raw.execute(f'alter database "{name}" {setting}'.encode())
        others = "from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()"
        raw.execute(f"select pg_terminate_backend(pid) {others}".encode())


@pytest.mark.slow
def test_worker_waits_until_a_read_only_database_is_writable_again_without_flooding_the_log(
    pg_harness: Harness,
) -> None:
    worker = pg_harness.command("worker", "-A", "tests.crash.tasks:app", lease="3s").ready()
    before = tasks.work.enqueue(pg_harness.marks_path)
    assert pg_harness.ended(before).state is State.SUCCEEDED
    _alter(pg_harness, "set default_transaction_read_only = on")
    began, said = time.monotonic(), len(worker.stderr_lines())
    with pytest.raises((StoreUnavailable, OutcomeUnknown)):  # this call finds its connection terminated
        tasks.work.enqueue(pg_harness.marks_path)
    with pytest.raises(StoreUnavailable, match="read-only"):
        tasks.work.enqueue(pg_harness.marks_path)
    until(lambda: any("read-only" in line for line in worker.stderr_lines()[said:]))  # The log names the cause.
    lines = worker.stderr_lines()[said:]
    seconds = time.monotonic() - began
    assert len(lines) <= 3 * seconds + 5, "\n".join(lines)
    assert worker.is_alive
    _alter(pg_harness, "reset default_transaction_read_only")
    after = tasks.work.enqueue(pg_harness.marks_path)
    assert pg_harness.ended(after).state is State.SUCCEEDED


@pytest.mark.slow
def test_starting_worker_waits_up_to_its_timeout_when_the_database_has_no_free_connections(
    own_server_harness: Harness, own_pg: PostgresServer
) -> None:
    harness = own_server_harness
    with psycopg.connect(own_pg.admin_url, autocommit=True) as admin:
        admin.execute("alter system set max_connections = 8")
        admin.execute("alter system set superuser_reserved_connections = 0")
    own_pg.restart()
    taken = [psycopg.connect(harness.url) for _ in range(8)]
    try:
        impatient = harness.command("worker", "-A", "tests.crash.tasks:app", "--patience", "1s")
        patient = harness.command("worker", "-A", "tests.crash.tasks:app", "--patience", "60s")
        assert impatient.ended() == 5
        assert "too many clients" in "\n".join(impatient.stderr_lines())
        assert "Traceback" not in "\n".join(impatient.stderr_lines())
        assert patient.is_alive
        for connection in taken:
            connection.close()
        patient.ready()
        job = tasks.add.enqueue(1, 2)
        assert job.result("45s") == 3
    finally:
        for connection in taken:
            connection.close()


# ── the server does not answer ────────────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
@pytest.mark.parametrize("limit", ["lock_timeout", "statement_timeout"])
def test_sql_statement_that_times_out_is_retried_without_failing_the_job(
    pg_harness: Harness, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    job = tasks.fetch.enqueue(pg_harness.marks_path, 1)
    settings_sql = pg_connection._SET_SESSION_SETTINGS + f"; set {limit} = 150".encode()
    monkeypatch.setattr(pg_connection, "_SET_SESSION_SETTINGS", settings_sql)
    worker = pg_harness.worker(**BUSY_HEARTBEAT)
    until(lambda: pg_harness.marks("began"))
    store = until(lambda: _try_to_open(pg_harness.url))
    with closing(store), psycopg.connect(pg_harness.url) as blocker:
        blocker.execute("lock table relet.running, relet.ready in access exclusive mode")
        Path(f"{pg_harness.marks_path}.go").touch()
        with pytest.raises(StoreError, match="Nothing was written"):
            store.enqueue([NewJob(IDS.job(), tasks.add.name, args='{"a":1,"b":2}')])
        until(lambda: pg_harness.events_named("store.unavailable"))
        assert worker.status().holds_lease
    row = pg_harness.ended(job)
    assert (row.state, row.epoch, row.attempt) == (State.SUCCEEDED, 1, 0)
    assert not pg_harness.events_named("worker.defect")
    assert not pg_harness.events_named("session.lost")


def _try_to_open(url: str) -> Store | None:
    """Open the store, or return None if a busy machine has made one of its first statements time out."""
    try:
        return open_store(url)
    except StoreError:
        return None


@pytest.mark.slow
@pytest.mark.parametrize("state", ["40001", "40P01", "55P03", "57014", "53300", "57P01", "08006"])
def test_transient_database_error_does_not_fail_job(pg_harness: Harness, state: str) -> None:
    """For a while, every second write that claims or settles a job fails with this SQLSTATE."""
    pg_harness.rows("create sequence refusals")
    pg_harness.rows(
        "create function refuse() returns trigger language plpgsql as $$ begin "
        f"if nextval('refusals') < 16 and currval('refusals') % 2 = 1 then raise exception 'injected' using errcode = '{state}'; "
        "end if; return coalesce(new, old); end $$"
    )
    for table in ("running", "finished", "attempt"):
        pg_harness.rows(
            f"create trigger refuse before insert or delete on relet.{table} for each row execute function refuse()"
        )
    pg_harness.worker(lease="10s", slots="4")
    good = [tasks.work.enqueue(pg_harness.marks_path) for _ in range(6)]
    flaky = [tasks.fail_soon.enqueue(pg_harness.marks_path) for _ in range(3)]
    rows = [pg_harness.ended(job) for job in good]
    assert {(row.state, row.attempt, row.crashes) for row in rows} == {(State.SUCCEEDED, 0, 0)}
    rows = [pg_harness.ended(job) for job in flaky]
    assert {(row.state, row.attempt, row.crashes) for row in rows} == {(State.SUCCEEDED, 1, 0)}
    assert pg_harness.rows("select last_value > 15 from refusals") == [(True,)], "it was refused often enough"
    assert not pg_harness.events_named("worker.defect")


@pytest.mark.slow
@pytest.mark.parametrize("state", ["42501", "53400", "58030"])
def test_successful_job_is_still_saved_as_succeeded_after_a_brief_database_server_error(
    pg_harness: Harness, state: str
) -> None:
    """Errors about permissions, resource limits or disk I/O do not mean that the written data is invalid."""
    pg_harness.rows("create sequence refusals")
    pg_harness.rows(
        "create function refuse() returns trigger language plpgsql as $$ begin "
        f"if nextval('refusals') <= 3 then raise exception 'injected' using errcode = '{state}'; end if; return new; end $$"
    )
    pg_harness.rows("create trigger refuse before insert on relet.finished for each row execute function refuse()")
    pg_harness.worker(lease="10s", slots="4")
    row = pg_harness.ended(tasks.work.enqueue(pg_harness.marks_path))
    assert (row.state, row.attempt, row.error) == (State.SUCCEEDED, 0, None)
    assert pg_harness.rows("select last_value > 3 from refusals") == [(True,)], "it was refused often enough"


@pytest.mark.parametrize("state", ["40001", "40P01"])
def test_enqueue_is_retried_after_serialization_failure_or_deadlock(pg_harness: Harness, state: str) -> None:
    pg_harness.rows("create sequence refusals")
    pg_harness.rows(
        "create function refuse() returns trigger language plpgsql as $$ begin "
        f"if nextval('refusals') < 3 then raise exception 'injected' using errcode = '{state}'; end if; return new; end $$"
    )
    pg_harness.rows("create trigger refuse before insert on relet.job for each row execute function refuse()")
    tasks.add.enqueue(1, 2)
    assert jobs(pg_harness) == 1


# ── a pooler in transaction mode ──────────────────────────────────────────────────────────────────────────────────────
@pytest.fixture
def pooler(pg_harness: Harness) -> Iterator[str]:
    """Start PgBouncer in front of the test's server, and yield its URL."""
    program = require_program("pgbouncer")
    target = urlsplit(pg_harness.url)
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    place = Path(tempfile.mkdtemp(prefix="relet-pooler-"))
    place.chmod(0o755)
    (place / "pgbouncer.ini").write_text(
        f"[databases]\n* = host=127.0.0.1 port={target.port} user=postgres\n[pgbouncer]\nlisten_addr = 127.0.0.1\n"
        f"listen_port = {port}\nunix_socket_dir =\npool_mode = transaction\nauth_type = any\ndefault_pool_size = 3\n"
    )
    nobody = {"user": 65534} if os.geteuid() == 0 else {}
    process = subprocess.Popen([program, "--quiet", place / "pgbouncer.ini"], stderr=subprocess.DEVNULL, **nobody)
    url = f"postgresql://postgres@127.0.0.1:{port}{target.path}"
    try:
        until(lambda: _connects(url))
        yield url
    finally:
        process.kill()
        process.wait()
        shutil.rmtree(place)


def _connects(url: str) -> bool:
    try:
        psycopg.connect(url, connect_timeout=2).close()
    except psycopg.Error:
        return False
    return True


@pytest.mark.smoke
@pytest.mark.system
def test_jobs_run_correctly_through_a_connection_pooler_in_transaction_mode(pg_harness: Harness, pooler: str) -> None:
    """Two workers with four connections each share three server connections, so each transaction may use
    another one.
    """
    pg_harness.rows("create table effect (job text, epoch integer)")
    path = pg_harness.marks_path
    with through(pg_harness, pooler):
        killed = pg_harness.process(url=pooler, lease="3s", slots="4").ready()
        pg_harness.worker(url=pooler, lease="3s", slots="4")
        made = [tasks.work.enqueue(path, 0.02) for _ in range(30)]
        made += [tasks.fail_soon.enqueue(path) for _ in range(5)]
        made += [tasks.pay.enqueue(path) for _ in range(5)]
        made += [
            tasks.add.options(delay=0.2).enqueue(1, 2),
            tasks.add.options(unique="k", on_conflict="replace").enqueue(1, 3),
        ]
        made += [tasks.rest.enqueue(path, 0.5) for _ in range(4)]
        until(lambda: len(pg_harness.marks("ended")) > 5)
        killed.kill()
        rows = [pg_harness.ended(job) for job in made]
    assert {row.state for row in rows} == {State.SUCCEEDED}
    assert {row.crashes for row in rows} == {0}
    assert pg_harness.rows("select count(*), count(distinct job) from effect") == [(5, 5)]
    assert not pg_harness.events_named("worker.defect")
    assert not pg_harness.events_named("store.refused")


# ── the disk is full ──────────────────────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
def test_full_disk_on_the_database_server_raises_a_store_full_error_and_the_worker_recovers(
    own_pg: PostgresServer, small_disk: Path, tmp_path: Path
) -> None:
    os.chown(small_disk, (own_pg.home / "data").stat().st_uid, -1)
    with psycopg.connect(own_pg.admin_url, autocommit=True) as admin:
        admin.execute(f"create tablespace small location '{small_disk}'".encode())
        admin.execute("create database small template template0 tablespace small")
    url = own_pg.url("small")
    migrate_postgres(url)
    harness = Harness("postgres", url, tmp_path)
    try:
        _full_disk(harness)
    finally:
        harness.close()
    harness.check()


def _full_disk(harness: Harness) -> None:
    harness.worker(lease="5s")
    waits = [tasks.rest.enqueue(harness.marks_path, 1.0) for _ in range(3)]
    until(lambda: len(harness.marks("began")) == 3)
    harness.rows("create table fill (t text)")
    filled = _fill(harness)
    assert filled > 0
    acknowledged: list[Any] = []
    with pytest.raises(StoreFull, match="Free disk space"):
        acknowledged.extend(tasks.add.enqueue(1, 2) for _ in range(2000))
    assert jobs(harness) == len(acknowledged) + 3, "what was refused is not there"
    harness.rows("drop table fill")
    after = tasks.add.enqueue(1, 2)
    rows = [harness.ended(job) for job in (*waits, *acknowledged, after)]
    assert {(row.state, row.attempt) for row in rows} == {(State.SUCCEEDED, 0)}
    assert not harness.events_named("worker.defect")


def _fill(harness: Harness) -> int:
    filled = 0
    while True:
        try:
            harness.rows("insert into fill select repeat('x', 2000) from generate_series(1, 50)")
        except psycopg.errors.DiskFull:
            return filled
        filled += 50
