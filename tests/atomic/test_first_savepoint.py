"""On PostgreSQL, an atomic task's session sends no first savepoint, and its rollback takes the receipt again."""

import itertools
import time
from contextlib import closing, nullcontext, suppress
from threading import Barrier

import psycopg
import pytest
from sqlalchemy import event, exc, text

from tests.atomic.orms import ORMS, SqlalchemyShop
from tests.support.proxy import PostgresProxy
from tests.support.waiting import WAIT_SECONDS

IS_RECEIPT_LOCKED = "select count(*) > 0 from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()"


@pytest.fixture(params=["sqlalchemy", "async"])
def shop(request, app, pg_url):
    with closing(ORMS[request.param](app, pg_url)) as shop:
        yield shop


def fail_statement(shop):
    with suppress(exc.DBAPIError):
        shop.execute("select 1 / 0")


def roll_back(shop):
    shop.wait(shop.db.session.rollback())


def test_task_adds_three_round_trips_to_its_transaction(app, t, pg_url):
    counts = []
    with PostgresProxy(pg_url) as proxy, closing(SqlalchemyShop(app, proxy.url)) as shop:

        def count_round_trips():
            proxy.forget()
            yield
            counts.append(proxy.traffic()[0])

        def pay() -> None:
            shop.write("payment")

        app.around_run(count_round_trips)
        plain = app.task(name="plain")(lambda: shop.request(pay))
        shop.request(pay)  # This opens the connection.
        for task in (plain, shop.task()(pay)):
            task.enqueue()
            t.run_until_idle()

    assert counts == [3, 6]


@pytest.mark.parametrize("isolation", [None, "serializable"])
@pytest.mark.parametrize("has_failed", [False, True])
def test_rollback_keeps_the_receipt_and_the_isolation_level(shop, t, isolation, has_failed):
    @shop.task(retry=1, isolation=isolation)
    def pay() -> list[object]:
        shop.write("discarded")
        if has_failed:
            fail_statement(shop)
        roll_back(shop)
        shop.write("payment")
        return [shop.execute("show transaction_isolation")[0][0], shop.execute(IS_RECEIPT_LOCKED)[0][0]]

    job = pay.enqueue()
    t.run_until_idle()

    assert (job.result(), shop.entries()) == ([isolation or "read committed", True], ["payment"])
    assert shop.sql("select count(result) from jobs_receipt where made_at > 0") == [(1,)]


@pytest.mark.parametrize("is_caught", [False, True])
def test_run_commits_nothing_if_another_has_committed_before_its_rollback(shop, t, is_caught):
    @shop.task(retry=2)
    def pay() -> str:
        receipt_id = shop.execute("select id from jobs_receipt where result is null")[0][0]
        fail_statement(shop)
        shop.sql(f"""insert into jobs_receipt values ('{receipt_id}', '', '', 0, 1, '"first"')""")
        with suppress(Exception) if is_caught else nullcontext():
            roll_back(shop)
        shop.write("payment")
        return "second"

    job = pay.enqueue()
    t.run_until_idle(skip_ahead=True)

    assert (job.result(), shop.entries()) == ("first", [])
    assert job.attempts[0].outcome == ("failure" if is_caught else "snooze")


def test_commit_after_a_failed_statement_raises(shop, t):
    @shop.task(retry=1)
    def pay() -> None:
        fail_statement(shop)
        with pytest.raises(exc.DBAPIError, match="aborted"):
            shop.commit()
        raise KeyError("noticed")

    job = pay.enqueue()
    t.run_until_idle()

    assert "noticed" in job.attempts[0].stack


@pytest.mark.parametrize("source", ["connect", "connection"])
def test_rollback_keeps_what_has_preceded_the_session(app, t, pg_url, source):
    statement = "insert into entry values ('before')"
    with closing(SqlalchemyShop(app, pg_url)) as shop:
        if source == "connect":
            event.listen(shop.engine, "connect", lambda driver, _: driver.execute(statement))

        @shop.task(retry=1)
        def pay() -> None:
            if source == "connection":
                shop.db.session.bind.execute(text(statement))
            shop.write("discarded")
            roll_back(shop)

        pay.enqueue()
        t.run_until_idle()

        assert shop.entries() == ["before"]


@pytest.mark.slow
@pytest.mark.usefixtures("quick_checks")
def test_pause_between_an_error_and_its_rollback_is_not_taken_for_a_failover(shop, t):
    @shop.task(retry=1)
    def pay() -> None:
        fail_statement(shop)
        time.sleep(1.5)  # The watcher looks several times meanwhile.
        roll_back(shop)
        shop.write("payment")

    job = pay.enqueue()
    t.run_until_idle()

    assert (job.state, shop.entries()) == ("succeeded", ["payment"])


@pytest.mark.slow
@pytest.mark.usefixtures("quick_checks")
@pytest.mark.parametrize("name", ["sqlalchemy", "async"])
def test_rollback_does_not_wait_for_a_lost_server(name, app, t, pg_url):
    with PostgresProxy(pg_url) as proxy, closing(ORMS[name](app, proxy.url)) as shop:
        calls = []

        @shop.task(retry=1)
        def pay() -> None:
            calls.append(1)
            fail_statement(shop)
            if len(calls) == 1:
                proxy.lose_server()
            roll_back(shop)
            shop.write("payment")

        job = pay.enqueue()
        t.run_until_idle(skip_ahead=True)

        assert (job.state, job.info().attempts, shop.entries()) == ("succeeded", 0, ["payment"])


@pytest.mark.slow
@pytest.mark.parametrize("name", ["sqlalchemy", "async"])
def test_job_that_rolls_back_writes_once_whichever_reply_is_lost(name, app, t, pg_url):
    with PostgresProxy(pg_url) as proxy, closing(ORMS[name](app, proxy.url)) as shop:

        @shop.task(retry=2)
        def pay(number: int) -> None:
            shop.write("discarded")
            roll_back(shop)
            shop.write(f"{number:02}")

        pay.enqueue(0)  # The engine's first connection asks further questions.
        t.run_until_idle()
        for number in itertools.count(1):
            job = pay.enqueue(number)
            trap = proxy.trap("backend", number, kind=b"C")
            t.run_until_idle(skip_ahead=True)
            assert job.state == "succeeded"
            if not trap.sprung.is_set():
                break

    with psycopg.connect(pg_url) as direct:  # The last trap is still set.
        entries = direct.execute("select kind from entry order by 1").fetchall()
    assert number > 10
    assert entries == [(f"{each:02}",) for each in range(number + 1)]


@pytest.mark.slow
@pytest.mark.parametrize(("options", "kept"), [({}, 8), ({"pool_size": 2}, 2)])
def test_only_a_default_pool_keeps_the_connections_of_all_slots(app, pg_url, options, kept):
    together = Barrier(8, timeout=WAIT_SECONDS)
    with closing(SqlalchemyShop(app, pg_url, **options)) as shop:

        @shop.task(retry=1)
        def meet() -> None:
            together.wait()

        limit = shop.db.pool_size()
        with app.worker():
            for job in app.enqueue_many(meet.call() for _ in range(8)):
                job.result(WAIT_SECONDS)

        assert (shop.engine.pool.checkedin(), shop.db.pool_size()) == (kept, limit)
