"""Run the store behind PgBouncer, in session mode and in transaction mode.

In transaction mode, each transaction may run on a different server connection.
"""

import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from urllib.parse import urlsplit, urlunsplit

import psycopg
import pytest

from relet import App
from relet.clock import SECOND
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.rules.limits.limits import QueueRule, parse_rates
from relet.settings import Settings
from relet.store.db.tables import newest
from relet.store.postgres import reconnect
from relet.store.postgres.db_connection import prepare
from relet.store.postgres.open import migrate_postgres, open_postgres
from relet.store.postgres.store import PostgresStore
from tests.store.helpers import Worker, decide, ids, new, news, put, put_new
from tests.store.postgres.conftest import Raw
from tests.store.postgres.test_notifier import Sleeper
from tests.store.postgres.test_run_locks import check_only_earlier_runs_end
from tests.support.programs import require_program
from tests.support.proxy import PostgresProxy
from tests.support.waiting import until

pytestmark = pytest.mark.system


Open = Callable[..., PostgresStore]

CONFIG = """
[databases]
* = host={host} port={port} user=postgres

[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {listen}
auth_type = any
pool_mode = {mode}
default_pool_size = 4
server_round_robin = 1
unix_socket_dir =
logfile =
"""


@pytest.fixture(scope="session")
def pgbouncer() -> str:
    """Return the path of the PgBouncer executable."""
    return require_program("pgbouncer")


@pytest.fixture(params=[0, 200], ids=["unprepared", "prepared"])
def kept_statements(request: pytest.FixtureRequest) -> int:
    """Return the number of prepared statements that the pooler keeps."""
    return request.param


@pytest.fixture
def pooled_url(url: str, tmp_path: Path, kept_statements: int) -> Iterator[str]:
    """Provide the database's URL through a pooler in transaction mode."""
    settings = f"max_prepared_statements = {kept_statements}\n"
    with pooler(require_program("pgbouncer-recent"), url, tmp_path, "transaction", settings) as found:
        yield found


@pytest.fixture
def session_url(pgbouncer: str, url: str, tmp_path: Path) -> Iterator[str]:
    """Provide the database's URL through a pooler in session mode."""
    with pooler(pgbouncer, url, tmp_path, "session") as found:
        yield found


@contextmanager
def pooler(pgbouncer: str, url: str, tmp_path: Path, mode: str, settings: str = "") -> Iterator[str]:
    """Run PgBouncer in the given mode and yield the database's URL through it."""
    direct = urlsplit(url)
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        listen = probe.getsockname()[1]
    config = tmp_path / "pgbouncer.ini"
    config.write_text(CONFIG.format(host=direct.hostname, port=direct.port, listen=listen, mode=mode) + settings)
    with (tmp_path / "pgbouncer.log").open("wb") as log:
        # PgBouncer refuses to run as root. The config is passed on stdin so that the unprivileged user can read it.
        user = ["-u", "nobody"] if os.geteuid() == 0 else []
        with config.open("rb") as readable:
            process = subprocess.Popen(
                [pgbouncer, *user, "/dev/stdin"], stdin=readable, stdout=log, stderr=log, cwd="/"
            )
    try:
        await_port(listen)
        yield urlunsplit(direct._replace(netloc=f"postgres@127.0.0.1:{listen}"))
    finally:
        process.kill()
        process.wait()


def await_port(port: int) -> None:
    """Wait until the port accepts connections."""
    deadline = time.monotonic() + 10
    while time.monotonic() < deadline:
        try:
            socket.create_connection(("127.0.0.1", port), 1).close()
        except OSError:
            time.sleep(0.02)
        else:
            return
    raise TimeoutError(f"no process listens on port {port}")


@pytest.fixture
def stores(pooled_url: str) -> Iterator[Callable[[], PostgresStore]]:
    """Provide a function that opens a store through the transaction-mode pooler."""
    opened: list[PostgresStore] = []

    def another() -> PostgresStore:
        opened.append(open_postgres(pooled_url))
        return opened[-1]

    yield another
    for store in opened:
        store.close()


def test_store_detects_that_it_is_connected_through_a_connection_pooler(
    stores: Callable[[], PostgresStore], store: PostgresStore
):
    pooled = stores()

    assert pooled._db.pooled
    assert not store._db.pooled
    assert pooled.notifier() is None, "so that the worker polls"


@pytest.mark.smoke
def test_jobs_run_normally_through_pooler(stores: Callable[[], PostgresStore], raw: Raw):
    workers = [Worker(stores(), f"w{n}") for n in range(3)]
    put(stores(), *news(30), *[new(unique=f"k{n}") for n in range(6)], *[new(unique="k1"), new(delay_us=10**9)])
    for _ in range(4):
        for worker in workers:
            claims = worker.claim(4)
            some = [decide(claim, Ended.SUCCESS) for claim in claims]
            assert set(worker.settle(*some)) <= {SettleAnswer.ACCEPTED}
    for worker in workers:
        assert worker.renew().live
        assert worker.leave() is not None

    assert raw.execute("select count(*) from relet.finished").fetchone() == (36,)
    assert raw.execute("select count(*) from relet.unique_key").fetchone() == (0,)


@pytest.mark.smoke
def test_no_settings_or_prepared_statements_leak_to_server_connections(
    stores: Callable[[], PostgresStore], pooled_url: str
):
    worker = Worker(stores())
    put(worker.store, *news(5))
    worker.settle(*[decide(claim, Ended.FAILURE, error="x") for claim in worker.claim(5)])
    with psycopg.connect(pooled_url, autocommit=True, prepare_threshold=None) as client:
        for _ in range(8):
            sql = """select current_setting('enable_seqscan'), current_setting('statement_timeout'), count(*)
                     from pg_prepared_statements where name not like 'PGBOUNCER%'"""
            assert client.execute(sql).fetchone() == ("on", "0", 0)


def test_timeouts_are_set_in_each_transaction_through_the_pooler(stores: Callable[[], PostgresStore]):
    store = stores()
    with store._db.write() as tx:
        found = tx.connection.execute(
            "select current_setting('statement_timeout'), current_setting('lock_timeout')"
        ).fetchone()

    assert found == ("14s", "5s")


def test_single_statement_through_a_pooler_always_uses_read_committed_isolation(
    stores: Callable[[], PostgresStore], raw: Raw, url: str
):
    name = urlsplit(url).path[1:]
    raw.execute(f"alter database \"{name}\" set default_transaction_isolation = 'serializable'".encode())
    store = stores()
    statement = prepare("isolation", "select current_setting('transaction_isolation')", "relet")
    for _ in range(8):
        with store._db.single_write() as tx:
            assert tx.execute(statement, []).rows == [("read committed",)]


def test_queue_limits_work_through_a_pooler_when_postgres_defaults_to_serializable(
    stores: Callable[[], PostgresStore], raw: Raw, url: str
):
    name = urlsplit(url).path[1:]
    raw.execute(f"alter database \"{name}\" set default_transaction_isolation = 'serializable'".encode())
    first, second = stores(), stores()
    put(first, *news(9))
    first.limit_queue("default", QueueRule(3, None, parse_rates("5/min")), "ann")
    mine, theirs = Worker(first), Worker(second, "other")

    claims = [*mine.claim(2, limited=("default",)), *theirs.claim(5, limited=("default",))]
    assert len(claims) == 3
    assert mine.claim(5, limited=("default",)) == ()
    turned = mine.turn([decide(claims[0], Ended.SUCCESS)], request=mine.want(5, limited=("default",)))
    assert len(turned.claims) == 1
    assert theirs.claim(5) == ()


@pytest.mark.smoke
def test_schema_can_be_migrated_through_pooler(pooled_url: str):
    assert migrate_postgres(f"{pooled_url}?schema=second") == newest("postgres")
    assert migrate_postgres(f"{pooled_url}?schema=second") == 0


def test_job_claimed_through_the_pooler_is_visible_on_a_direct_connection(
    stores: Callable[[], PostgresStore], store: PostgresStore
):
    worker = Worker(stores())
    put_new(store)

    claimed = ids(worker.claim())

    assert len(claimed) == 1
    assert [job_id for job_id, _ in store.poll_session(worker.id).held] == claimed


def test_session_mode_pooler_delivers_notifications(
    session_url: str, open_store: Open, monkeypatch: pytest.MonkeyPatch
):
    # The store assumes transaction mode if its test of the pooler takes too long.
    monkeypatch.setattr("relet.store.postgres.connection._POOLER_TEST_US", 100 * SECOND)
    sleeper = Sleeper(open_store(session_url))
    assert not sleeper.store._db.pooled  # type: ignore[attr-defined]  # so that plans are kept

    put_new(open_store())

    assert sleeper.is_woken()
    assert len(sleeper.claim()) == 1


def test_store_falls_back_to_polling_when_a_session_mode_pooler_has_no_spare_connection(
    session_url: str, open_store: Open
):
    """The pool mode cannot be detected without a spare server connection."""
    taken = [open_store(session_url) for _ in range(3)]
    store = open_store(session_url)

    assert store.notifier() is None
    put_new(store)
    assert all(len(other.ranks(())) == 1 for other in taken)


def test_pooler_in_transaction_mode_is_detected_while_other_clients_are_using_it(pooled_url: str, open_store: Open):
    over = threading.Event()

    def use(store: PostgresStore) -> None:
        while not over.is_set():
            store.now()

    others = [threading.Thread(target=use, args=(open_store(pooled_url),)) for _ in range(3)]
    for other in others:
        other.start()
    try:
        assert [open_store(pooled_url).notifier() for _ in range(5)] == [None] * 5
    finally:
        over.set()
        for other in others:
            other.join()


def test_pooler_detection_unsubscribes_from_postgres_notifications_afterwards(pooled_url: str, open_store: Open):
    """No other client may be active, because the pooler could then keep giving it the connection to clean up."""
    with ExitStack() as clients:
        for _ in range(3):  # Each open transaction makes the pooler open another server connection.
            clients.enter_context(psycopg.connect(pooled_url, prepare_threshold=None)).execute("select 1")

    assert open_store(pooled_url).notifier() is None

    for _ in range(8):
        with psycopg.connect(pooled_url, autocommit=True, prepare_threshold=None) as client:
            assert client.execute("select count(*) from pg_listening_channels()").fetchone() == (0,)


def test_query_plans_are_reused_if_the_pooler_supports_prepared_statements(
    stores: Callable[[], PostgresStore], kept_statements: int
):
    store = stores()
    for _ in range(9):
        put_new(store)

    with store._db.read() as tx:
        sql = "select coalesce(max(generic_plans), 0) from pg_prepared_statements where statement like '%copy_of%'"
        assert tx.connection.execute(sql).fetchone() == (9 if kept_statements else 0,)


def test_worker_behind_a_pooler_gets_notifications_over_a_separate_direct_connection(
    pooled_url: str, url: str, open_store: Open, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
):
    """It reconnects to `listen_url` after that connection drops."""
    monkeypatch.setattr(reconnect, "RETRY_US", 0)
    monkeypatch.setattr(reconnect, "PAUSE_FACTOR", 0)
    producer = open_store(pooled_url)
    with PostgresProxy(url) as direct, closing(open_postgres(pooled_url, None, f"{direct.url}?password=hush")) as store:
        sleeper = Sleeper(store)
        put_new(producer)
        assert sleeper.is_woken()

        direct.refuse()
        until(lambda: not sleeper.notifier.take() and store._db.listening_wire is None)
        assert len(sleeper.claim()) == 1, "the worker goes on without notifications"
        assert sleeper.claim() == ()
        sleeper.notifier.take()
        assert caplog.text.count("Cannot listen on listen_url") == 1
        assert "hush" not in caplog.text

        direct.restore()
        assert sleeper.notifier.take(), "it may have missed a job"
        put_new(producer)
        assert sleeper.is_woken()


def test_listen_url_that_points_to_another_database_is_reported_as_not_working(pooled_url: str, url: str):
    other_database = urlunsplit(urlsplit(url)._replace(path="/postgres"))
    for listen_url, works in ((url, True), (other_database, False)):
        settings = Settings.load({"url": pooled_url}, env={"RELET_LISTEN_URL": listen_url})
        with closing(App(settings=settings).open_store()) as store:
            assert store.insights.engine_facts()["listen"] is works


def test_transactions_reuse_a_connection_only_if_the_pooler_supports_prepared_statements(
    pooled_url: str, kept_statements: int
):
    with App(pooled_url) as app:
        with app.transaction() as db:
            first = db.pgconn
        with app.transaction() as db:
            assert (db.pgconn is first) == bool(kept_statements)


def test_app_transaction_leaks_no_settings_through_a_session_mode_pooler(url: str, tmp_path: Path):
    program = require_program("pgbouncer-recent")
    with pooler(program, url, tmp_path, "session", "max_prepared_statements = 200\n") as through, App(through) as app:
        for _ in range(2):
            with app.transaction() as db:
                assert db.execute("show work_mem").fetchone() != ("77kB",)
                db.execute("set work_mem = 77")


def test_earlier_run_is_ended_through_the_pooler(stores: Callable[[], PostgresStore]):
    check_only_earlier_runs_end(stores)
