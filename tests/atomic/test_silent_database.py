"""Relet's own connections to the application's database do not wait for ever."""

import threading
from contextlib import ExitStack, closing, contextmanager

import psycopg
import pytest
from sqlalchemy import text

from relet import App
from relet.clock import SECOND
from relet.store.external_tx import outbox
from relet.store.external_tx.background import BackgroundConnector, DatabaseSilent
from relet.store.external_tx.run_session import RunSession
from relet.work import relay_thread
from tests.atomic.orms import SqlalchemyShop
from tests.support.proxy import PostgresProxy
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
    monkeypatch.setattr(outbox, "PEEK_TIMEOUT_S", 0.05)
    with closing(SqlalchemyShop(app, pg_url)), psycopg.connect(pg_url) as migration:
        migration.execute("lock table jobs_outbox")
        before = set(threading.enumerate())
        for _ in range(3):
            app.status()

        assert [thread.name for thread in set(threading.enumerate()) - before].count("relet-outbox-count") == 1


@pytest.mark.parametrize("is_transaction_lost", [False, True])
def test_atomic_run_outlasts_an_outage_only_if_its_transaction_does(migrated_pg_url, is_transaction_lost, monkeypatch):
    """The first run waits like one whose connection leads to a server that is gone."""
    pids, events, checked, may_end = [], [], threading.Event(), threading.Event()
    is_open = RunSession.is_open
    monkeypatch.setattr(RunSession, "is_open", lambda session: (is_open(session), checked.set())[0])
    with (
        PostgresProxy(migrated_pg_url) as proxy,
        App(proxy.url) as app,
        closing(SqlalchemyShop(app, migrated_pg_url)) as shop,
        ExitStack() as stack,
    ):

        @shop.task()
        def pay() -> None:
            shop.write("payment")
            pids.append(shop.db.session.scalar(text("select pg_backend_pid()")))
            if len(pids) == 1:
                may_end.wait()

        job = pay.enqueue()
        settings = {"lease": "3s", "outage_grace": "10m", "cancel_grace": "100ms"}
        stack.enter_context(app.worker(emit=lambda event, **_: events.append(event), **settings))
        stack.callback(may_end.set)
        until(lambda: pids)
        proxy.refuse()
        if is_transaction_lost:
            shop.sql(f"select pg_terminate_backend({pids[0]})")
        until(lambda: "lease.overdue" in events)
        proxy.restore()
        assert checked.wait(WAIT_SECONDS)
        if not is_transaction_lost:
            may_end.set()

        job.result(WAIT_SECONDS)
        assert (len(pids), shop.entries(), job.info().attempts) == (1 + is_transaction_lost, ["payment"], 0)
