"""What is particular to SQLAlchemy: sessions, engines, Alembic and the guide's FastAPI route."""

import asyncio
import sys
from contextlib import closing, suppress

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from relet import Flow
from relet.contrib.sqlalchemy import Database
from relet.errors import DefinitionError, UsageError
from relet.testing import relet_test
from tests.atomic.orms import ASYNC_DRIVERS, METADATA, AsyncShop, SqlalchemyShop, with_driver
from tests.contrib.programs import Folder
from tests.docs.pages import ROOT, blocks_of

GUIDE = {block.file: block.text for block in blocks_of(ROOT / "docs/how-to/exactly-once.md")}


@pytest.fixture(params=[SqlalchemyShop, AsyncShop], ids=["blocking", "async"])
def orm(request):
    return request.param


def test_commit_and_rollback_of_the_session_act_on_a_savepoint(shop, t):
    @shop.task(retry=2)
    def pay(fails: bool) -> None:
        session = shop.db.session
        shop.write("kept")
        shop.enqueue(shop.ship, 1)
        shop.wait(session.commit())
        shop.write("rolled back")
        shop.enqueue(shop.ship, 2)
        shop.wait(session.rollback())
        shop.enqueue(shop.ship, 3)
        shop.wait(session.close())
        assert not fails

    pay.enqueue(True)
    pay.enqueue(False)
    t.run_until_idle(skip_ahead=True)

    assert (shop.entries(), [job.info().args["n"] for job in t.enqueued(shop.ship)]) == (["kept"], [1, 3])


def test_commit_of_another_session_is_refused_and_leaves_nothing_in_the_pool(shop, t):
    is_sqlite = shop.url.startswith("sqlite")

    @shop.task(retry=1)
    def pay() -> None:
        other = shop.sessions()
        shop.wait(other.execute(text("select 1" if is_sqlite else "insert into entry values ('escaped')")))
        try:
            shop.wait(other.commit())
        finally:
            shop.wait(other.close())

    pay.enqueue()
    t.run_until_idle()
    shop.request(lambda: shop.write("later"))

    assert "committed another session" in t.result(pay).error
    assert shop.entries() == ["later"]


@pytest.mark.smoke  # Only on MariaDB does this rest on the driver's counts alone.
@pytest.mark.parametrize(
    ("statement", "state"), [("insert into entry values ('x')", "dead"), ("select 1", "succeeded")]
)
def test_swallowed_refusal_fails_the_run_only_if_writes_were_lost(shop, t, statement, state):
    @shop.task()
    def bill() -> None:
        other = shop.sessions()
        if shop.url.startswith("sqlite"):
            shop.wait(other.execute(text("pragma busy_timeout = 0")))
        with suppress(Exception):
            shop.wait(other.execute(text(statement)))
            shop.wait(other.commit())
        shop.wait(other.close())

    @shop.task(retry=1)
    def pay() -> None:
        shop.write("payment")
        with suppress(Exception):
            shop.call(bill)

    job = pay.enqueue()
    t.run_until_idle()

    assert (job.state, shop.entries()) == (state, ["payment"] if state == "succeeded" else [])


def test_swallowed_refusal_fails_the_run_if_a_select_has_written(orm, app, t, pg_url):
    with closing(orm(app, pg_url)) as shop:

        @shop.task(retry=1)
        def pay() -> None:
            other = shop.sessions()
            shop.wait(other.execute(text("with new as (insert into entry values ('x')) select 1")))
            with suppress(UsageError):
                shop.wait(other.commit())
            shop.wait(other.close())

        pay.enqueue()
        t.run_until_idle()

    assert "committed another session" in t.result(pay).error


def test_listener_of_after_commit_can_enqueue_in_an_atomic_task(one_shop, t):
    shop = one_shop
    event.listen(shop.sessions, "after_commit", lambda session: session.info.pop("hook", int)())

    @shop.task(retry=1)
    def pay(fails: bool) -> None:
        shop.db.session.info["hook"] = lambda: shop.ship.enqueue(1)
        shop.write("payment")
        shop.db.session.commit()
        shop.write("refund")
        shop.ship.enqueue(2)
        shop.db.session.rollback()
        assert not fails

    pay.enqueue(True)
    pay.enqueue(False)
    t.run_until_idle()

    assert [job.info().args for job in t.enqueued(shop.ship)] == [{"n": 1}]


def test_commit_without_an_answer_uses_no_attempt_and_is_undone_with_its_flow(one_shop, t):
    shop = one_shop
    answers_to_lose = [1]
    commit = shop.engine.dialect.do_commit

    def lose_the_answer(connection):
        commit(connection)
        if answers_to_lose and answers_to_lose.pop():
            raise ConnectionResetError

    shop.engine.dialect.do_commit = lose_the_answer

    @shop.task(retry=1)
    def book() -> int:
        shop.write("booking")
        return 7

    @shop.task()
    def refund(booking: int) -> None:
        shop.write(f"refund of {booking}")

    @shop.app.task
    def trip(flow: Flow) -> None:
        flow.step(book.call(), undo=refund)

    job = book.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (job.result(), shop.entries()) == (7, ["booking"])

    answers_to_lose.append(1)
    flow = trip.enqueue()
    t.run_until_idle()
    flow.cancel()
    t.run_until_idle(skip_ahead=True)
    assert shop.entries() == ["booking", "booking", "refund of 7"]


def test_session_of_another_engine_on_the_same_database_uses_the_outbox(shop):
    scoped = scoped_session(sessionmaker(shop.outside))
    shop.ship.options(tx=scoped).enqueue(1)
    scoped.commit()
    scoped.remove()
    with shop.outside.begin() as connection:
        shop.ship.options(tx=connection).enqueue(2)
    autocommit = shop.outside.execution_options(isolation_level="AUTOCOMMIT")
    with autocommit.connect() as connection, pytest.raises(UsageError, match="AUTOCOMMIT"):
        shop.ship.options(tx=connection).enqueue(3)

    assert shop.count("jobs_outbox") == 2


@pytest.mark.skipif(sys.version_info < (3, 12), reason="sqlite3 has no attribute autocommit")
def test_relay_commits_if_sqlite3_has_autocommit_off(one_shop):
    engine = create_engine(one_shop.url, connect_args={"autocommit": False})
    one_shop.request(one_shop.ship.enqueue)
    one_shop.db = Database(one_shop.app, sessionmaker(engine))

    one_shop.relay()

    assert one_shop.count("jobs_outbox") == 0


def test_session_of_another_database_is_refused(one_shop, tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/other.db")
    with Session(engine) as session, pytest.raises(UsageError, match="different file"):
        one_shop.ship.options(tx=session).enqueue()
    engine.dispose()


def test_tasks_join_the_connection_to_which_a_test_has_bound_its_sessions(app, t, pg_url):
    with closing(SqlalchemyShop(app, pg_url)) as shop, shop.engine.connect() as connection:
        pay = shop.task()(lambda: shop.write("payment"))
        connection.begin()
        shop.sessions.configure(bind=connection)
        pay.enqueue()
        t.crash(pay, at="before_commit")
        t.run_until_idle()

        assert (connection.scalars(text("select kind from entry")).all(), shop.entries()) == (["payment"], [])


def test_async_test_shares_its_pooled_engine_with_the_tasks(app, pg_url):
    engine = create_async_engine(with_driver(pg_url, ASYNC_DRIVERS), pool_size=1, max_overflow=0)
    db = Database(app, async_sessionmaker(engine))

    @app.task(atomic=db, retry=1)
    async def pay() -> None:
        await db.session.execute(text("insert into entry values ('payment')"))
        await asyncio.gather(*(note.aenqueue() for _ in range(3)))

    @app.task
    def note() -> None: ...

    async def test():
        async with engine.begin() as connection:
            await connection.run_sync(METADATA.create_all)
        with relet_test(app) as t:
            await pay.aenqueue()
            await t.acrash(pay, at="before_commit")
            assert await t.arun_until_idle() == 4
        async with engine.connect() as connection:
            assert await connection.scalar(text("select count(*) from entry")) == 1
        await engine.dispose()

    asyncio.run(test())


def test_unfit_sessionmakers_are_refused(app):
    engine = create_engine("sqlite://")
    for sessions, reason in [
        (sessionmaker(binds={METADATA.tables["entry"]: engine}), "exactly one engine"),
        (sessionmaker(create_engine("sqlite://", isolation_level="AUTOCOMMIT")), "AUTOCOMMIT"),
        (sessionmaker(engine.execution_options(isolation_level="AUTOCOMMIT")), "AUTOCOMMIT"),
        (engine, "takes a sessionmaker"),
    ]:
        with pytest.raises(DefinitionError, match=reason):
            Database(app, sessions)
    with pytest.raises(DefinitionError, match="not valid for an outbox"):
        Database(app, sessionmaker(engine), name="Staging 2")


def test_doctor_compares_the_pool_with_the_slots(app, tmp_path):
    app.task(name="any")(lambda: None)
    Database(app, sessionmaker(create_engine(f"sqlite:///{tmp_path}/shop.db", pool_size=1, max_overflow=1)))

    (finding,) = [each for each in app.doctor().findings if each.check == "atomic tasks"]

    assert "only 2 connections" in finding.found


@pytest.mark.slow
def test_guides_route_and_task_work_with_tables_from_alembic(database_url, tmp_path):
    url = with_driver(database_url, ASYNC_DRIVERS).render_as_string(hide_password=False)
    folder = Folder(tmp_path, DATABASE_URL=url)
    (tmp_path / "orders.py").write_text(GUIDE["orders.py"])
    folder.python("-m", "alembic", "init", "-t", "async", "migrations")
    env = tmp_path / "migrations/env.py"
    setup = "import orders\ntarget_metadata = orders.Base.metadata\nconfig.set_main_option('sqlalchemy.url', %r)"
    env.write_text(env.read_text().replace("target_metadata = None", setup % url.replace("%", "%%")))
    folder.python("-m", "alembic", "revision", "--autogenerate")
    folder.python("-m", "alembic", "upgrade", "head")
    assert "No new upgrade operations" in folder.python("-m", "alembic", "check")

    with folder.serving("-m", "uvicorn", "orders:api", "--port", "PORT") as client:
        assert [client.post(f"/orders?cents={cents}").status_code for cents in (5, 0, 6)] == [200, 400, 200]
    folder.python("-m", "relet", "worker", "-A", "orders", "--burst")

    engine = create_engine(with_driver(database_url))
    with engine.connect() as connection:
        paid = "select cents from payments left join orders on orders.id = order_id order by cents"
        assert connection.scalars(text(paid)).all() == [5, 6]
    engine.dispose()


def test_second_job_of_a_repeated_enqueue_does_not_take_the_receipt_of_the_first(shop, t):
    @shop.task()
    def refresh() -> None:
        shop.write("refreshed")

    @shop.app.task
    def parent() -> None:
        refresh.enqueue()

    parent.enqueue()
    t.crash(parent, at="before_commit")
    t.run_until_idle()

    assert shop.entries() == ["refreshed"] * 2
