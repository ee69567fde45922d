"""Relet's own connections to the application's database do not wait for ever."""

import threading
from contextlib import ExitStack, closing, contextmanager

import psycopg
import pytest

from relet.store.external_tx import outbox
from relet.store.external_tx.background import BackgroundConnector, DatabaseSilent
from relet.work import relay_thread
from tests.atomic.orms import SqlalchemyShop
from tests.support.proxy import PostgresProxy
from tests.support.units import SECOND
from tests.support.waiting import WAIT_SECONDS, until

pytestmark = pytest.mark.slow


def test_relay_replaces_a_connection_that_has_fallen_silent(orm, app, pg_url, monkeypatch):
    monkeypatch.setattr(relay_thread, "REPLY_TIMEOUT_US", SECOND)
    errors = []
    with (
        PostgresProxy(pg_url) as proxy,
        closing(orm(app, proxy.url)) as shop,
        app.worker(emit=lambda event, **fields: event == "outbox.failed" and errors.append(fields["error"])),
    ):
        until(lambda: proxy.open_connections() == 1)  # Only the relay is connected.
        with proxy.silence_busy_connection():
            until(lambda: any("no answer within" in error for error in errors))
            assert shop.request(lambda: shop.enqueue(shop.ship, 2)).result(WAIT_SECONDS) == 2


def test_statements_that_wait_for_a_lock_get_ever_more_time(app, pg_url):
    with closing(SqlalchemyShop(app, pg_url)) as shop, psycopg.connect(pg_url) as migration:
        connector = BackgroundConnector(shop.db, SECOND // 4)
        migration.execute("lock table entry")

        def error() -> str:
            with ExitStack() as stack:
                sql = until(lambda: connected(stack, connector))
                with pytest.raises(DatabaseSilent) as silent:
                    sql.rows("select * from entry")
            return str(silent.value).split()[3]

        assert [error(), error()] == ["0.25", "0.5"]
        connector.reset_timeout()
        assert error() == "0.25"


def connected(stack, connector):
    try:
        return stack.enter_context(connector.connect())
    except DatabaseSilent:
        return None


def test_connection_that_opens_late_is_still_used(one_shop, monkeypatch):
    """A driver may try several hosts in turn, so that no attempt ever succeeds in time."""
    gates, connect = [], one_shop.db.connect

    @contextmanager
    def slow_connect():
        gates.append(gate := threading.Event())
        gate.wait(WAIT_SECONDS)
        with connect() as sql:
            yield sql

    monkeypatch.setattr(one_shop.db, "connect", slow_connect)
    connector = BackgroundConnector(one_shop.db, SECOND // 4)
    with ExitStack() as stack:
        assert connected(stack, connector) is None
        until(lambda: gates)[0].set()
        assert until(lambda: connected(stack, connector)).vendor == "sqlite"
    for gate in gates:
        gate.set()


def test_status_leaves_only_one_connection_waiting_for_the_outbox(app, pg_url, monkeypatch):
    monkeypatch.setattr(outbox, "PEEK_TIMEOUT_US", SECOND // 20)
    with closing(SqlalchemyShop(app, pg_url)), psycopg.connect(pg_url) as migration:
        migration.execute("lock table jobs_outbox")
        before = set(threading.enumerate())
        for _ in range(3):
            app.status()

        assert [thread.name for thread in set(threading.enumerate()) - before].count("relet-database") == 1


@pytest.mark.usefixtures("quick_checks")
def test_run_that_waits_for_a_lost_server_runs_again_without_using_an_attempt(orm, app, t, pg_url):
    with PostgresProxy(pg_url) as proxy, closing(orm(app, proxy.url)) as shop:
        calls = []

        @shop.task(retry=1)
        def pay() -> None:
            calls.append(1)
            if len(calls) < 3:
                proxy.lose_server()
            shop.write("payment")

        job = pay.enqueue()
        t.run_until_idle(skip_ahead=True)

        assert (job.state, len(calls), job.info().attempts, shop.entries()) == ("succeeded", 3, 0, ["payment"])


@pytest.mark.usefixtures("quick_checks")
def test_slow_statement_is_left_alone(orm, app, t, pg_url):
    with closing(orm(app, pg_url)) as shop:

        @shop.task()
        def report() -> None:
            shop.execute("select pg_sleep(1)")

        job = report.enqueue()
        t.run_until_idle()

        assert job.state == "succeeded"


def test_only_first_run_loses_its_connection_without_using_an_attempt(orm, app, t, pg_url):
    with closing(orm(app, pg_url)) as shop:

        @shop.task(retry=1)
        def pay() -> None:
            shop.execute("select pg_terminate_backend(pg_backend_pid())")

        job = pay.enqueue()
        t.run_until_idle(skip_ahead=True)

        assert [attempt.outcome for attempt in job.attempts] == ["snooze", "failure"]
