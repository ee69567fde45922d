"""The setting `max_connections` limits a process, and spare connections are closed without it too."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from threading import Event, Semaphore

import psycopg
import pytest
from psycopg import sql

from relet import App, AsyncFlow, Context, Flow
from relet.clock import SECOND
from relet.errors import JobFailed, SettingsError, StoreUnavailable, UsageError
from relet.settings import Settings
from relet.store.db.call_timer import CallTimer, steady
from relet.store.open import open_store
from relet.store.postgres import connection_limit
from tests.store.postgres.conftest import Raw
from tests.support.waiting import until

OWN = "select count(*) from pg_stat_activity where datname = current_database() and application_name ^@ 'relet'"


def connections(raw: Raw) -> int:
    return raw.execute(OWN).fetchone()[0]


def make_app(url: str, **settings) -> App:
    app = App(url)
    app.settings = app.settings.with_arguments(settings)
    return app


@pytest.fixture
def url(new_migrated_pg_url: str) -> str:
    """Use a database of its own, because the process remembers a refusal for each URL."""
    return new_migrated_pg_url


def test_many_stores_share_the_connections_of_the_limit(url: str, raw: Raw):
    with ExitStack() as stack:
        stores = [stack.enter_context(closing(open_store(url, max_connections=2))) for _ in range(6)]
        backends = set()
        for store in stores * 2:
            with store.db.single_read() as tx:
                backends.add(tx.connection.info.backend_pid)

        assert len(backends) == connections(raw) == 2
    until(lambda: connections(raw) == 0)


def test_transaction_waits_for_another_while_short_calls_go_on(url: str):
    with make_app(url, max_connections=2) as app, ThreadPoolExecutor(2) as threads:
        task = app.task(name="t")(lambda: None)

        def enqueue_in_transaction():
            with app.transaction():
                return task.enqueue()

        with app.transaction():
            waiting = threads.submit(enqueue_in_transaction)
            assert threads.submit(task.enqueue).result().id
            assert not waiting.done()
        assert waiting.result().id


@pytest.mark.slow
def test_wait_for_a_connection_ends_with_the_call_timeout_and_names_the_setting(url: str):
    with make_app(url, max_connections=2, call_timeout="500ms") as app, ThreadPoolExecutor(1) as threads:
        with app.transaction(), pytest.raises(StoreUnavailable, match="max_connections = 2"):
            threads.submit(app.transaction().__enter__).result()

        with app.transaction() as connection:
            assert connection.execute("select 1").fetchone() == (1,)


def test_blocking_transaction_on_an_event_loop_is_refused_instead_of_waiting_for_a_coroutine(url: str):
    async def main(app: App) -> None:
        other = asyncio.create_task(blocking_after(entered := asyncio.Event(), app))
        async with app.transaction():
            entered.set()
            with pytest.raises(UsageError, match="async with"):
                await other

    async def blocking_after(entered: asyncio.Event, app: App) -> None:
        await entered.wait()
        with app.transaction():
            pass

    with make_app(url, max_connections=2) as app:
        asyncio.run(main(app))


def test_blocking_transaction_on_an_event_loop_does_not_queue_behind_a_waiting_coroutine(url: str):
    """The coroutine would take the free connection, and could not give it back while the loop waits."""
    with ExitStack() as stack, ThreadPoolExecutor(1) as threads:
        first, coroutine, blocking = (stack.enter_context(closing(open_store(url, max_connections=2))) for _ in "123")
        limit = first.db._limit
        limit.begin(first.db, "transaction")
        waiting = threads.submit(limit.begin, coroutine.db, "transaction")
        until(lambda: limit._waiters)

        async def begin_before_the_waiter_wakes() -> None:
            with limit._changed, CallTimer(steady(), 5 * SECOND):
                limit.end(first.db)
                limit.begin(blocking.db, "transaction")

        asyncio.run(begin_before_the_waiter_wakes())
        assert (blocking.db.use, waiting.done()) == ("transaction", False)
        limit.end(blocking.db)
        waiting.result()


def test_session_settings_of_a_task_do_not_reach_the_next_user_of_its_connection(url: str):
    with ExitStack() as stack:
        first, second, third = (stack.enter_context(closing(open_store(url, max_connections=2))) for _ in range(3))
        effects = first.begin_effects(b"s" * 16)
        effects.connection.execute("set search_path = elsewhere")
        effects.commit()

        with second.db.read() as one, third.db.read() as other:
            assert "elsewhere" not in [tx.connection.execute("show search_path").fetchone()[0] for tx in (one, other)]


@pytest.mark.slow
def test_worker_renews_its_lease_and_settles_while_tasks_hold_every_transaction(url: str, raw: Raw):
    raw.execute("create table payment (n integer)")
    began, may_end = Semaphore(0), Event()
    with make_app(url, max_connections=5, lease="3s", heartbeat="100ms") as app:

        @app.task
        def pay(ctx: Context, n: int) -> None:
            with ctx.transaction() as db:
                db.execute("insert into payment values (%s)", [n])
                began.release()
                may_end.wait(60)

        @app.task
        def plain() -> int:
            return 7

        jobs = app.enqueue_many(pay.call(n) for n in range(8))
        with app.worker():
            try:
                assert all(began.acquire(timeout=60) for _ in range(2))
                renewal = "select renewed_at from relet.session"
                renewed = raw.execute(renewal).fetchone()
                assert plain.enqueue().result("60s") == 7
                until(lambda: raw.execute(renewal).fetchone() > renewed)
                assert not began.acquire(blocking=False)
                assert connections(raw) <= 5
            finally:
                may_end.set()
            for job in jobs:
                job.result("60s")

    assert raw.execute("select count(*), count(distinct n) from payment").fetchone() == (8, 8)
    assert raw.execute("select max(epoch) from relet.finished").fetchone() == (1,), "no job was postponed"


@pytest.mark.slow
def test_wait_for_a_connection_does_not_use_up_the_timeout_of_a_job_or_a_step(url: str, raw: Raw):
    waiting = Semaphore(0)
    with make_app(url, max_connections=4) as app:

        @app.task(timeout="4s", retry=1)
        def pay(ctx: Context) -> None:
            waiting.release()
            with ctx.transaction():
                pass

        @app.task(timeout="4s", retry=1)
        async def pay_async(ctx: Context) -> None:
            waiting.release()
            async with ctx.transaction():
                pass

        @app.task(retry=1)
        def order(flow: Flow) -> None:
            flow.step(pay.call())

        @app.task(retry=1)
        async def order_async(flow: AsyncFlow, is_step_async: bool) -> None:
            await flow.step((pay_async if is_step_async else pay).call())

        @app.task(timeout="5s", retry=1)
        async def outlast() -> None:
            await asyncio.Event().wait()

        @app.task(timeout="1s", retry=1)
        async def hang(ctx: Context) -> None:
            async with ctx.transaction():
                await asyncio.Event().wait()

        with app.worker():
            with app.transaction():  # This takes the only connection for transactions.
                calls = [pay.call(), pay_async.call(), order.call(), order_async.call(True), order_async.call(False)]
                with ThreadPoolExecutor() as outside:
                    jobs = outside.submit(app.enqueue_many, calls).result()
                    assert all(waiting.acquire(timeout=60) for _ in jobs)
                    with pytest.raises(JobFailed, match="timeout"):
                        outside.submit(lambda: outlast.enqueue().result("60s")).result()
            for job in jobs:
                job.result("60s")
            with pytest.raises(JobFailed, match="timeout"):
                hang.enqueue().result("60s")


@pytest.mark.parametrize(("limit", "listen_url", "needed"), [(3, "", 4), (4, "postgresql://db/shop", 5)])
def test_worker_refuses_a_limit_that_is_too_low(url: str, limit: int, listen_url: str, needed: int):
    app = make_app(url, max_connections=limit, listen_url=listen_url)
    with app, pytest.raises(SettingsError, match=f"at least {needed}"):
        app.worker().start()


def test_limit_of_one_and_a_limit_for_one_worker_are_refused(url: str):
    with pytest.raises(SettingsError, match="at least 2"):
        Settings.load(env={"RELET_MAX_CONNECTIONS": "1"})
    with App(url) as app, pytest.raises(SettingsError, match="RELET_MAX_CONNECTIONS"):
        app.worker(max_connections=5).start()


def test_idle_spare_connection_is_closed_and_the_shared_one_stays(url: str, raw: Raw, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(connection_limit, "SPARE_IDLE_US", 1000)
    with App(url) as app:
        task = app.task(name="t")(lambda: None)
        task.enqueue()
        for _ in range(2):
            with app.transaction():
                task.enqueue()
                assert connections(raw) == 2
            until(lambda: connections(raw) == 1)


@pytest.fixture
def limited_url(url: str, raw: Raw):
    """Return a URL whose role may open two connections."""
    role = f"{raw.info.dbname}_role"
    raw.execute(f"create role {role} login connection limit 2 in role pg_read_all_data, pg_write_all_data")
    yield f"{url}{'&' if '?' in url else '?'}user={role}"
    raw.execute(sql.SQL("drop role {}").format(sql.Identifier(role)))


def test_refusal_closes_the_spare_connections_at_once(limited_url: str, raw: Raw, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(connection_limit, "SPARE_IDLE_US", 3600 * 1_000_000)
    with closing(App(limited_url)) as app, closing(psycopg.connect(limited_url)):
        with app.transaction():
            pass
        assert connections(raw) == 1

        with closing(app.open_store()):
            assert connections(raw) == 1, "it has taken the place of the spare one"
        until(lambda: connections(raw) == 0)
        with app.transaction():
            pass
        until(lambda: connections(raw) == 0)


@pytest.mark.slow
def test_store_reports_the_limit_of_its_role(limited_url: str, url: str):
    with closing(open_store(limited_url)) as limited, closing(open_store(url)) as superuser:
        facts = limited.insights.engine_facts()

        assert (facts["role_limit"], facts["role_connections"]) == (2, 1)
        assert superuser.insights.engine_facts()["role_limit"] is None
