"""A run that has lost its job loses its locks. Where that cannot be done, the blocked job is a problem."""

from contextlib import ExitStack, closing, contextmanager
from threading import Event
from uuid import uuid4

import psycopg
import pytest
from sqlalchemy import make_url, text

from relet import Context, Flow, Retry
from relet.contrib.sqlalchemy.engines import sql_on
from relet.store.external_tx.receipts import Receipt, ReceiptHeld, end_own_transaction, take_receipt
from relet.store.port.run_locks import RunMark
from relet.testing import relet_test
from tests.atomic.orms import DjangoShop, SqlalchemyShop
from tests.support.units import SECOND
from tests.support.waiting import WAIT_SECONDS, until

pytestmark = pytest.mark.slow

KEEPALIVES = (
    "select current_setting('tcp_keepalives_idle'), current_setting('tcp_keepalives_interval'), "
    "current_setting('tcp_keepalives_count'), current_setting('tcp_user_timeout')"
)


def run_of(job_id, epoch, made_at=1):
    return Receipt(str(job_id), "", job_id.hex, 0, made_at), RunMark(job_id.bytes, str(job_id), epoch, 0, 0)


@contextmanager
def holding(shop, receipt, mark):
    """Keep a run's transaction open, as a frozen worker does. Yield a function that tells whether it still is."""
    with shop.outside.connect() as connection:
        sql = sql_on(connection)
        assert take_receipt(sql, receipt, mark) is None

        def is_open():
            try:
                return bool(sql.rows("select 1"))
            except Exception:
                return False

        yield is_open
        connection.invalidate()  # A rollback would fail if the session has been ended.


def try_run(shop, receipt, mark):
    with shop.db.connect() as sql, pytest.raises(ReceiptHeld):
        take_receipt(sql, receipt, mark)


def test_run_ends_only_an_earlier_run_of_its_own_job(orm, app, pg_url):
    job, other = uuid4(), uuid4()
    with (
        closing(orm(app, pg_url)) as shop,
        holding(shop, *run_of(job, 2)) as is_open,
        holding(shop, *run_of(other, 1)) as is_other_open,
    ):
        try_run(shop, *run_of(job, 1))
        try_run(shop, *run_of(job, 2))
        try_run(shop, run_of(job, 3)[0], run_of(other, 3)[1]._replace(key=str(job)))  # Two jobs share a key.
        with shop.db.connect() as sql:
            end_own_transaction(sql, *run_of(job, 1))
            end_own_transaction(sql, *run_of(job, 2, made_at=5))  # With `claims=quick`, a claim number may repeat.
        assert is_open()

        try_run(shop, *run_of(job, 3))
        until(lambda: not is_open())
        assert is_other_open()


def test_job_runs_although_a_frozen_worker_holds_its_receipt(app, pg_url):
    with closing(DjangoShop(app, pg_url)) as shop:

        @shop.task()
        def pay() -> None:
            shop.write("payment")

        with relet_test(app) as t:
            job = pay.enqueue()
            with holding(shop, *run_of(job.id, 0)):
                until(lambda: (t.play("2s"), job.state)[1] == "succeeded")

            assert (shop.entries(), job.info().attempts) == (["payment"], 0)


@pytest.mark.parametrize("is_step", [False, True], ids=["job", "step"])
def test_abandoned_run_frees_its_rows_without_a_next_run(app, pg_url, is_step):
    has_written, may_end = Event(), Event()
    with closing(SqlalchemyShop(app, pg_url)) as shop:
        shop.sql("insert into entry values ('new')")

        @shop.task(timeout="2s", retry=Retry(2, first="1h"))
        def pay() -> None:
            shop.execute("update entry set kind = 'paid'")
            has_written.set()
            may_end.wait()

        @app.task
        def checkout(flow: Flow) -> None:
            flow.step(pay.call())

        (checkout if is_step else pay).enqueue()
        with app.worker(cancel_grace="50ms"), ExitStack() as stack:
            stack.callback(may_end.set)
            assert has_written.wait(WAIT_SECONDS)
            assert until(lambda: shop.sql("select kind from entry for update skip locked")) == [("new",)]


def test_keepalives_follow_the_workers_lease_and_end_with_the_transaction(app, pg_url):
    with closing(SqlalchemyShop(app, pg_url)) as shop:

        @shop.task()
        def read() -> list[str]:
            return list(shop.db.session.execute(text(KEEPALIVES)).one())

        with app.worker(lease="30s", outage_grace="10m"):
            assert read.enqueue().result(WAIT_SECONDS) == ["70", "70", "10", "0"]
        with shop.engine.connect() as pooled:
            assert [tuple(pooled.execute(text(KEEPALIVES)).one())] == shop.sql(KEEPALIVES)


@pytest.mark.parametrize("seconds", [1, 12, 90, 990, 86_400])
def test_last_keepalive_probe_comes_after_the_run_has_had_to_stop(seconds):
    idle, interval, count = RunMark(b"", "", 1, 0, seconds * SECOND).keepalives().values()

    assert seconds <= interval * (count - 1)
    assert idle + interval * count <= seconds * 1.25 + 11


def problems(app):
    return [problem for problem in app.status().problems if problem.kind == "transaction_left_open"]


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_job_whose_earlier_run_cannot_be_ended_is_a_problem(app, database_url, is_encrypted, key):
    url = make_url(database_url)
    if url.drivername == "sqlite":
        database_url += "?timeout=0.01"
    if is_encrypted:
        app.settings = app.settings.with_arguments({"keys": key})
    with closing(SqlalchemyShop(app, database_url)) as shop:

        @shop.task(retry=Retry(2, first="1s"))
        def pay(ctx: Context) -> None:
            assert ctx.attempt > 1

        with relet_test(app) as t:
            job = pay.enqueue()
            t.run_until_idle()
            with holding(shop, *run_of(job.id, 10_000)):  # No run may end this one.
                t.advance("2s")
                t.run_until_idle()
                assert problems(app) == []
                t.advance("15s")
                t.run_until_idle()
                (problem,) = problems(app)
            until(lambda: (t.play("2s"), job.state)[1] == "succeeded")

            remedy = {"sqlite": "restart the worker", "postgresql": "pg_terminate_backend(", "mysql": "KILL"}
            assert (str(job.id) in problem.what, remedy[url.drivername] in problem.next) == (True, True)
            assert problems(app) == []


def test_session_of_another_role_is_named_instead_of_ended(app, pg_url):
    role, job = f"shop_{uuid4().hex}", uuid4()
    with closing(SqlalchemyShop(app, pg_url)) as shop, psycopg.connect(pg_url, autocommit=True) as admin:
        admin.execute(f"create role {role}; grant all on jobs_receipt to {role}")
        with holding(shop, *run_of(job, 1)) as is_open, shop.db.connect() as sql:
            sql.run(f"set role {role}")
            with pytest.raises(ReceiptHeld) as held:
                take_receipt(sql, *run_of(job, 2))
            assert is_open()
            assert shop.sql(f"select state from pg_stat_activity where pid = {held.value.pid}") == [
                ("idle in transaction",)
            ]
        admin.execute(f"drop owned by {role}; drop role {role}")
