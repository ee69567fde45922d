"""Jobs and the relay find the new primary of the application's database, whatever becomes of the old one."""

from contextlib import closing, contextmanager

import psycopg
import pytest
from django.db import connection
from sqlalchemy import event, make_url

from relet import Context, Retry
from relet.contrib.django.atomic import database as django_database
from relet.contrib.sqlalchemy import engines
from relet.work import relay_thread
from tests.atomic.orms import AsyncShop, DjangoShop, ScopedShop, SqlalchemyShop
from tests.support.proxy import PostgresProxy
from tests.support.units import SECOND
from tests.support.waiting import WAIT_SECONDS, until

pytestmark = pytest.mark.slow

POOLS = {
    "sqlalchemy": (ScopedShop, {"pool_pre_ping": False}),
    "sqlalchemy with ping": (ScopedShop, {"pool_pre_ping": True}),
    "async": (AsyncShop, {"pool_pre_ping": False}),
    "async with ping": (AsyncShop, {"pool_pre_ping": True}),
    "django": (DjangoShop, {"CONN_MAX_AGE": 600}),
    "django's defaults": (DjangoShop, {}),
    "django's pool": (DjangoShop, {"OPTIONS": {"pool": {"min_size": 2}}}),
    "django's pool with checks": (DjangoShop, {"OPTIONS": {"pool": {"min_size": 2}}, "CONN_HEALTH_CHECKS": True}),
}


@contextmanager
def pooled_shop(pool, app, url):
    """Yield a shop that keeps its connections between jobs."""
    orm, options = POOLS[pool]
    with closing(orm(app, url, **options)) as shop:
        try:
            yield shop
        finally:
            if orm is DjangoShop:
                connection.close_pool()


def set_for_new_sessions(url, setting):
    with psycopg.connect(url, autocommit=True, options="-c default_transaction_read_only=off") as admin:
        admin.execute(f'alter database "{make_url(url).database}" set {setting}')


@contextmanager
def address_of_old_primary(url):
    """The connections that are opened in the block stay read-only for ever."""
    set_for_new_sessions(url, "default_transaction_read_only = on")
    try:
        yield
    finally:
        set_for_new_sessions(url, "default_transaction_read_only = off")


def declare_pay(shop, **options):
    @shop.task(**{"retry": 1} | options)
    def pay() -> None:
        shop.write("payment")
        if getattr(shop, "scoped", None):
            shop.scoped.commit()

    return pay


@pytest.mark.parametrize("pool", POOLS)
def test_atomic_job_leaves_a_read_only_primary_without_using_an_attempt(pool, app, pg_url):
    with pooled_shop(pool, app, pg_url) as shop:
        pay = declare_pay(shop)
        with app.worker(slots=1):
            with address_of_old_primary(pg_url):
                job = pay.enqueue()
                until(lambda: job.attempts)
            job.result(WAIT_SECONDS)

        assert {attempt.outcome for attempt in job.attempts} == {"snooze", "success"}
        assert shop.entries() == ["payment"]


@pytest.mark.parametrize("pool", ["sqlalchemy with ping", "django", "django's defaults", "django's pool"])
def test_plain_job_leaves_a_read_only_primary_within_its_outage_attempts(pool, app, pg_url):
    with pooled_shop(pool, app, pg_url) as shop:
        pay = declare_pay(shop, atomic=False, retry=Retry(1, first="200ms", outage=10))
        with app.worker(slots=1):
            with address_of_old_primary(pg_url):
                job = pay.enqueue()
                until(lambda: job.attempts)
            job.result(WAIT_SECONDS)

        assert shop.entries() == ["payment"]


def test_task_that_causes_a_read_only_error_itself_uses_attempts(orm, app, t, pg_url):
    with closing(orm(app, pg_url)) as shop:

        @shop.task(retry=1)
        def pay() -> None:
            shop.execute("set transaction read only")
            shop.write("payment")

        job = pay.enqueue()
        t.run_until_idle(skip_ahead=True)

        assert [attempt.outcome for attempt in job.attempts] == ["failure"]


def test_later_run_that_is_cut_off_by_a_demotion_uses_no_attempt(orm, app, t, pg_url):
    with closing(orm(app, pg_url)) as shop:

        @shop.task(retry=Retry(2, first="1s"))
        def pay(ctx: Context) -> None:
            assert ctx.attempt > 1
            set_for_new_sessions(pg_url, "default_transaction_read_only = on")
            shop.execute("select pg_terminate_backend(pg_backend_pid())")

        job = pay.enqueue()
        t.play("3s")

        assert {attempt.outcome for attempt in job.attempts[1:]} == {"snooze"}


@pytest.mark.usefixtures("quick_checks")
@pytest.mark.parametrize("pool", POOLS)
def test_atomic_job_does_not_wait_on_an_idle_connection_to_a_lost_server(pool, app, pg_url):
    with PostgresProxy(pg_url) as proxy, pooled_shop(pool, app, proxy.url) as shop:
        pay = declare_pay(shop)
        with app.worker(slots=1):
            pay.enqueue().result(WAIT_SECONDS)
            proxy.lose_server()
            pay.enqueue().result(WAIT_SECONDS)
            proxy.cut()  # The relay would wait longer.

        assert shop.entries() == ["payment"] * 2


@pytest.mark.usefixtures("quick_checks")
@pytest.mark.parametrize("pool", ["sqlalchemy with ping", "django", "django's defaults", "django's pool with checks"])
def test_plain_job_does_not_wait_for_a_health_check_on_a_lost_server(pool, app, pg_url):
    with PostgresProxy(pg_url) as proxy, pooled_shop(pool, app, proxy.url) as shop:
        pay = declare_pay(shop, atomic=False)
        with app.worker(slots=1):
            pay.enqueue().result(WAIT_SECONDS)
            proxy.lose_server()
            pay.enqueue().result(WAIT_SECONDS)
            proxy.cut()

        assert shop.entries() == ["payment"] * 2


@pytest.mark.usefixtures("quick_checks")
def test_atomic_job_does_not_wait_for_a_listener_on_a_lost_server(app, t, pg_url):
    with PostgresProxy(pg_url) as proxy, closing(SqlalchemyShop(app, proxy.url)) as shop:
        event.listen(shop.engine, "checkout", lambda driver, *_: driver.execute("set application_name = 'shop'"))
        pay = declare_pay(shop)
        for _ in range(2):
            pay.enqueue()
            t.run_until_idle(skip_ahead=True)
            proxy.lose_server()
        proxy.cut()

        assert shop.entries() == ["payment"] * 2


def test_atomic_job_is_postponed_if_a_new_connection_gets_no_answer(orm, app, t, pg_url, monkeypatch):
    for module in (django_database, engines):
        monkeypatch.setattr(module, "CONNECT_TIMEOUT_S", 2)  # libpq accepts no less.
    with PostgresProxy(pg_url) as proxy, closing(orm(app, proxy.url)) as shop:
        job = declare_pay(shop).enqueue()
        proxy.blackhole()
        t.run_until_idle()
        proxy.restore()
        t.run_until_idle(skip_ahead=True)

        assert [attempt.outcome for attempt in job.attempts] == ["snooze", "success"]


def test_relay_leaves_an_old_primary_that_answers_every_poll(orm, app, pg_url, monkeypatch):
    monkeypatch.setattr(relay_thread, "RECONNECT_US", SECOND)
    with closing(orm(app, pg_url)) as shop, app.worker():
        shop.sql(
            "create schema green; create table green.jobs_outbox (like jobs_outbox including all); "
            "create table green.jobs_receipt (like jobs_receipt including all)"
        )
        set_for_new_sessions(pg_url, "search_path = green")
        job = shop.request(lambda: shop.enqueue(shop.ship, 2))

        assert until(shop.jobs)[0].id == job.id
        assert shop.sql("select count(*) from public.jobs_outbox") == [(0,)]


def test_jobs_that_wait_long_for_their_database_are_a_problem(app, t, pg_url):
    def problems():
        return [problem for problem in app.status().problems if problem.kind == "database_unavailable"]

    def retry_for(times, pause):
        for _ in range(times):
            t.advance(pause)
            t.run_until_idle()

    with closing(SqlalchemyShop(app, pg_url)) as shop:
        pay = declare_pay(shop)
        with address_of_old_primary(pg_url):
            pay.enqueue()
            retry_for(2, "10s")
            assert problems() == []
            retry_for(2, "15s")
            (early,) = problems()
            retry_for(5, "2m")
            (late,) = problems()
        retry_for(1, "2s")
        assert problems() == []

        shop.engine.dispose()
        with address_of_old_primary(pg_url):  # A new outage does not continue the last one.
            pay.enqueue()
            retry_for(1, "10s")
            assert problems() == []

    assert (early.severity, late.severity) == ("warning", "critical")
    assert "atomic jobs of pay wait" in late.what
    assert "read-only" in late.what
