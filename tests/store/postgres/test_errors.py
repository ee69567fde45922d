"""Check which error a call raises after a server failure, a network failure or a lock conflict."""

import threading
import time
from collections.abc import Callable, Iterator

import psycopg
import pytest

from relet.clock import SECOND
from relet.errors import Contended, OutcomeUnknown, SchemaMismatch, StoreFull, StoreUnavailable
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.store.db.db_connection import Deadlocked
from relet.store.postgres.connection import translate
from relet.store.postgres.open import migrate_postgres, open_postgres
from relet.store.postgres.store import PostgresStore
from tests.store.helpers import Worker, decide, ids, new, news, put, put_new
from tests.store.postgres.conftest import Raw
from tests.support.postgres import Databases, PostgresServer
from tests.support.proxy import BACKEND, FRONTEND, PostgresProxy
from tests.support.waiting import WAIT_SECONDS

Open = Callable[..., PostgresStore]


@pytest.fixture
def proxy(url: str) -> Iterator[PostgresProxy]:
    with PostgresProxy(url) as between:
        yield between


def test_outcome_unknown_error_is_raised_when_the_servers_reply_to_a_commit_is_lost(
    proxy: PostgresProxy, open_store: Open, raw: Raw
):
    store = open_store(proxy.url)
    worker = Worker(store)
    proxy.trap(BACKEND, kind=b"C", containing=b"COMMIT")

    with pytest.raises(OutcomeUnknown), store.db.write() as tx:
        tx.run("erase_edges", job_id=b"x" * 16)

    assert worker.renew().live, "the next call reconnects"


def test_saving_a_job_result_again_after_a_lost_server_reply_is_recognized_as_a_duplicate(
    proxy: PostgresProxy, open_store: Open
):
    store = open_store(proxy.url)
    worker = Worker(store)
    put(store, *news(3))
    done = [decide(claim, Ended.SUCCESS) for claim in worker.claim(2)]
    trap = proxy.trap(BACKEND, kind=b"C")

    with pytest.raises(OutcomeUnknown):
        worker.turn(done, request=worker.want(1))

    assert trap.sprung.is_set()
    assert worker.settle(*done) == (SettleAnswer.REPLAYED, SettleAnswer.REPLAYED)
    (held,) = store.poll_session(worker.id).held
    assert [claim.job_id for claim in store.claims(worker.id, [held[0]])] == [held[0]]


def test_enqueue_retried_after_lost_reply_creates_no_duplicates(proxy: PostgresProxy, open_store: Open, raw: Raw):
    store = open_store(proxy.url)
    jobs = news(5)
    put_new(store)
    proxy.trap(BACKEND, kind=b"C")

    with pytest.raises(OutcomeUnknown):
        store.enqueue(jobs)

    assert all(answer.created for answer in store.enqueue(jobs))
    assert raw.execute("select count(*) from relet.ready").fetchone() == (6,)


def test_disconnect_before_commit_reports_that_nothing_was_written(proxy: PostgresProxy, open_store: Open):
    store = open_store(proxy.url)
    proxy.trap(FRONTEND, containing=b"commit\0")
    # The connection is cut while the commit is being sent, so the outcome is unknown.
    with pytest.raises(OutcomeUnknown), store._db.write():
        pass

    with pytest.raises(StoreUnavailable, match="Nothing was written"):
        _write_through(store, proxy.cut)


def _write_through(store: PostgresStore, meanwhile: Callable[[], None]) -> None:
    """Run a write transaction and call `meanwhile` in the middle of it."""
    with store._db.write() as tx:
        meanwhile()
        tx.all("session_now")


@pytest.mark.slow
def test_query_to_an_unresponsive_server_fails_at_the_deadline(
    proxy: PostgresProxy, open_store: Open, monkeypatch: pytest.MonkeyPatch
):
    # Only the connection's own deadline can end the wait.
    monkeypatch.setattr("relet.store.postgres.connection.DEADLINE_US", 3600 * SECOND)
    store = open_store(proxy.url)
    store._db.wire.connection.deadline_us = SECOND // 2
    proxy.blackhole()
    begun = time.monotonic()

    with pytest.raises(StoreUnavailable, match=r"no answer within 0\.5 s"):
        store.ranks(())

    assert time.monotonic() - begun > 0.4
    proxy.restore()
    assert store.now() > 0


@pytest.mark.slow
def test_claiming_jobs_from_an_unresponsive_server_raises_an_outcome_unknown_error(
    proxy: PostgresProxy, open_store: Open
):
    store = open_store(proxy.url)
    worker = Worker(store)
    store._db.wire.connection.deadline_us = SECOND // 2
    proxy.blackhole()

    with pytest.raises(OutcomeUnknown):
        worker.claim()


@pytest.mark.slow
def test_store_is_unavailable_while_server_is_down_and_recovers(own_pg: PostgresServer):
    url = own_pg.url(own_pg.create_database())
    migrate_postgres(url)
    store = open_postgres(url)
    put_new(store)
    own_pg.kill()

    with pytest.raises(StoreUnavailable):
        store.now()
    with pytest.raises(StoreUnavailable):
        store.enqueue([new()])

    own_pg.start()
    assert store.ranks(()) == [("default", -1)], "what was acknowledged before is there"
    store.close()


@pytest.mark.slow
def test_commit_that_the_standby_server_does_not_confirm_raises_an_outcome_unknown_error(own_pg: PostgresServer):
    url = own_pg.url(own_pg.create_database())
    migrate_postgres(url)
    store = open_postgres(url)
    with psycopg.connect(own_pg.admin_url, autocommit=True) as admin:
        admin.execute("alter system set synchronous_standby_names = 'nobody'")
        admin.execute("select pg_reload_conf()")
        cancel = threading.Thread(target=_cancel_waiting, args=(own_pg.admin_url,))
        cancel.start()

        with pytest.raises(OutcomeUnknown, match="not confirmed"):
            _keep_enqueueing(store)

        cancel.join()
        admin.execute("alter system reset synchronous_standby_names")
        admin.execute("select pg_reload_conf()")
    store.close()


def _keep_enqueueing(store: PostgresStore) -> None:
    """Enqueue jobs repeatedly, because the server needs a moment to start waiting for its standby."""
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        put_new(store)


def _cancel_waiting(admin_url: str) -> None:
    """Cancel the first wait for a standby, as an administrator would."""
    with psycopg.connect(admin_url, autocommit=True) as admin:
        deadline = time.monotonic() + WAIT_SECONDS
        while time.monotonic() < deadline:
            cancel = "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'"
            if admin.execute(cancel).fetchall():
                return
            time.sleep(0.01)


def test_read_only_server_raises_store_unavailable(pg: Databases, url: str):
    name = url.rpartition("/")[2]
    with psycopg.connect(pg.admin_url, autocommit=True) as admin:
        admin.execute(f'alter database "{name}" set default_transaction_read_only = on')

    with pytest.raises(StoreUnavailable, match="read-only"):
        open_postgres(url)


@pytest.mark.slow
def test_lock_timeout_raises_a_contention_error_and_writes_nothing(store: PostgresStore, raw: Raw):
    store._db.wire.command(b"set lock_timeout = '50ms'")
    with raw.transaction():
        raw.execute("lock table relet.ready in access exclusive mode")
        with pytest.raises(Contended, match="Nothing was written"):
            store.enqueue([new()])

    assert raw.execute("select count(*) from relet.job").fetchone() == (0,)
    put_new(store)


def test_statement_that_times_out_waiting_for_a_lock_raises_a_contention_error(store: PostgresStore, raw: Raw):
    store._db.wire.command(b"set statement_timeout = '50ms'")
    with raw.transaction():
        raw.execute("lock table relet.ready in access exclusive mode")
        with pytest.raises(Contended):
            store.ranks(())


def test_opening_an_empty_database_raises_an_error_that_suggests_running_migrate(pg_url: str):
    with pytest.raises(SchemaMismatch, match="relet migrate"):
        open_postgres(pg_url)


def test_error_about_a_nonexistent_database_does_not_reveal_the_password(pg: Databases):
    url = pg.url("no_such_database").replace("postgres@", "postgres:s3cret@")

    with pytest.raises(StoreUnavailable) as refused:
        open_postgres(url)

    assert "no_such_database" in str(refused.value)
    assert "s3cret" not in f"{refused.value} {refused.value.__cause__}"


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (psycopg.errors.DiskFull, StoreFull),
        (psycopg.errors.OutOfMemory, StoreFull),
        (psycopg.errors.TooManyConnections, StoreUnavailable),
        (psycopg.errors.CannotConnectNow, StoreUnavailable),
        (psycopg.errors.ReadOnlySqlTransaction, StoreUnavailable),
        (psycopg.errors.DeadlockDetected, Deadlocked),
        (psycopg.errors.SerializationFailure, Contended),
        (psycopg.errors.QueryCanceled, Contended),
        (psycopg.errors.UndefinedTable, SchemaMismatch),
    ],
)
def test_server_errors_are_translated_to_store_errors(error: type[psycopg.Error], kind: type[Exception]):
    assert type(translate(error("x"), "postgresql://h/d", committing=False)) is kind


@pytest.mark.slow
def test_only_one_of_two_deadlocked_transactions_fails_with_a_deadlock_error(open_store: Open):
    one, two = open_store(), open_store()
    worker = Worker(one)
    first, second = put(one, *news(2))
    assert ids(worker.claim()) == [first, second]
    met = threading.Barrier(2)
    failures: list[Exception] = []

    def write_both(store: PostgresStore, jobs: tuple[bytes, bytes]) -> None:
        try:
            with store._db.write() as tx:
                tx.run("run_progress_set", **_progress_params(worker, jobs[0]))
                met.wait()
                tx.run("run_progress_set", **_progress_params(worker, jobs[1]))
        except Contended as contended:
            failures.append(contended)

    crossing = threading.Thread(target=write_both, args=(two, (second, first)))
    crossing.start()
    write_both(one, (first, second))
    crossing.join()

    (failure,) = failures
    assert "deadlock" in str(failure)
    assert isinstance(failure, Deadlocked)


def _progress_params(worker: Worker, job_id: bytes) -> dict[str, object]:
    return {"job_id": job_id, "session_id": worker.id, "epoch": 1, "percent": 1.0, "message": ""}
