"""An enqueue does not miss the transaction of a SQLAlchemy session by accident. Discarding a job on purpose is silent."""

import asyncio
from contextlib import closing, contextmanager, nullcontext, suppress
from contextvars import Context

import pytest
from sqlalchemy import NullPool, create_engine, event, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from relet import App
from relet.errors import UsageError
from tests.atomic.orms import ASYNC_DRIVERS, AsyncShop, FlaskShop, RolledBack, SqlalchemyShop, with_driver

RAISES = "raises"
WARNS = "warns"
LOGS = "logs an error"


@pytest.fixture(params=[SqlalchemyShop, AsyncShop], ids=["blocking", "async"])
def shop(request, app, tmp_path):
    with closing(request.param(app, f"sqlite:///{tmp_path}/shop.db")) as shop:
        yield shop


def play(shop, session, steps):
    for step in steps.split():
        match step:
            case "enqueue":
                shop.enqueue(shop.ship)
            case "write" | "read":
                shop.wait(session.execute(text("select 1" if step == "read" else "insert into entry values ('row')")))
            case "raise":
                raise RolledBack
            case "savepoint":
                savepoint = shop.wait(session.begin_nested())
            case "release" | "undo":
                shop.wait(savepoint.commit() if step == "release" else savepoint.rollback())
            case _:
                shop.wait(getattr(session, step)())


@contextmanager
def expecting(caplog, reaction):
    with pytest.raises(UsageError, match="discarded a job of ship") if reaction == RAISES else nullcontext():
        yield
    records = [record for record in caplog.records if record.name == "relet.enqueue"]
    levels = {WARNS: ["WARNING"], LOGS: ["ERROR"]}.get(reaction, [])
    assert [record.levelname for record in records] == levels
    assert all("a job of ship" in record.getMessage() for record in records)


@pytest.mark.parametrize(
    ("steps", "reaction"),
    [
        ("read enqueue", RAISES),
        ("write commit read enqueue enqueue", RAISES),
        ("write enqueue", WARNS),
        ("write savepoint enqueue release", WARNS),
        ("write commit enqueue write rollback", LOGS),
        ("enqueue write rollback", ""),
        ("write commit begin enqueue write rollback", ""),
        ("write commit write rollback enqueue rollback", ""),
        ("write commit enqueue raise", ""),
        ("write commit enqueue savepoint write undo commit", ""),
        ("write commit write enqueue rollback", ""),
        ("write savepoint enqueue undo", ""),
        ("enqueue commit enqueue commit", ""),
        ("write enqueue raise", ""),
    ],
)
def test_closing_a_session_reports_only_an_accident(shop, caplog, steps, reaction):
    def handle():
        session = shop.sessions()
        with suppress(RolledBack), shop.app.bind(session):
            play(shop, session, steps)
        shop.wait(session.close())

    with expecting(caplog, reaction):
        shop._run(handle)


@pytest.mark.parametrize("fails", [False, True])
def test_async_session_sees_the_exception_that_closes_it(app, tmp_path, caplog, fails):
    async def handle(shop):
        with suppress(RolledBack):
            async with shop.sessions() as session:
                await shop.ship.options(tx=session).aenqueue()
                if fails:
                    raise RolledBack

    with closing(AsyncShop(app, f"sqlite:///{tmp_path}/shop.db")) as shop, expecting(caplog, "" if fails else RAISES):
        asyncio.run(handle(shop))


@pytest.mark.parametrize(
    ("steps", "jobs"),
    [
        ("write commit write enqueue rollback", 0),
        ("enqueue write rollback", 0),
        ("write commit begin enqueue write rollback", 0),
        ("write commit enqueue savepoint write undo", 1),
        ("write commit enqueue close", 1),
    ],
)
def test_atomic_task_may_roll_back_or_close_its_session(shop, t, caplog, steps, jobs):
    job = shop.task(retry=1)(lambda: play(shop, shop.db.session, steps)).enqueue()
    with expecting(caplog, ""):
        t.run_until_idle()

    assert (job.state, len(t.enqueued(shop.ship))) == ("succeeded", jobs)


@pytest.mark.parametrize("steps", ["write commit enqueue write rollback", "write commit read enqueue rollback write"])
def test_atomic_run_fails_if_a_rollback_discards_the_job_of_a_committed_row(shop, t, steps):
    job = shop.task(retry=1)(lambda: play(shop, shop.db.session, steps)).enqueue()
    t.run_until_idle()

    assert "has discarded a job of ship" in job.info().error
    assert (job.state, shop.entries(), t.enqueued(shop.ship)) == ("dead", [], [])


@pytest.mark.parametrize(
    ("steps", "status", "reaction"),
    [("read", 200, RAISES), ("read", 400, ""), ("write", 200, WARNS), ("write", 400, "")],
)
def test_flask_request_reports_an_accident_only_if_it_succeeds(app, tmp_path, caplog, steps, status, reaction):
    with closing(FlaskShop(app, f"sqlite:///{tmp_path}/shop.db")) as shop:

        @shop.site.post("/")
        def order():
            play(shop, shop.scoped, steps)
            shop.ship.options(tx=shop.scoped).enqueue()
            return "", status

        with expecting(caplog, reaction):
            assert shop.site.test_client().post("/").status_code == status


@pytest.mark.parametrize(("has_rows", "reaction"), [(False, RAISES), (True, WARNS)])
def test_first_enqueue_in_a_session_of_no_database_knows_of_its_rows(shared_url, caplog, has_rows, reaction):
    engine = create_engine(with_driver(shared_url), poolclass=NullPool)
    with App(shared_url) as app, expecting(caplog, reaction), Session(engine) as session:
        session.execute(text("create table orders (id integer)"))
        session.commit()
        session.execute(text("insert into orders values (7)" if has_rows else "select * from orders"))
        app.task(name="ship")(lambda: None).options(tx=session).enqueue()


def test_closing_a_connection_with_only_an_enqueue_raises(shared_url):
    engine = create_engine(with_driver(shared_url))
    with App(shared_url) as app:
        ship = app.task(name="ship")(lambda: None)
        for end in ("commit", "rollback", "in_transaction"):
            is_lost = end == "in_transaction"
            with (
                pytest.raises(UsageError, match="without a commit") if is_lost else nullcontext(),
                engine.connect() as tx,
            ):
                ship.options(tx=tx).enqueue()
                getattr(tx, end)()
        assert (len(app.jobs.list()), engine.pool.checkedout()) == (1, 0)
    engine.dispose()


@pytest.mark.parametrize("fails", [False, True])
def test_closing_an_async_connection_with_only_an_enqueue_raises_unless_it_has_failed(shared_url, fails):
    async def handle(ship):
        async with create_async_engine(with_driver(shared_url, ASYNC_DRIVERS), poolclass=NullPool).connect() as tx:
            await ship.options(tx=tx).aenqueue()
            if fails:
                raise RolledBack

    with App(shared_url) as app, pytest.raises(RolledBack if fails else UsageError):
        asyncio.run(handle(app.task(name="ship")(lambda: None)))


def test_enqueue_beside_uncommitted_writes_is_refused_unless_it_asks_to_be_at_once(shop):
    def handle():
        session = shop.sessions()
        play(shop, session, "read enqueue write")
        for call in (lambda: shop.enqueue(shop.ship), lambda: shop.emit("paid")):
            with pytest.raises(UsageError, match="tx=session"):
                call()
        shop.enqueue(shop.ship.options(tx=False))
        blocking = getattr(session, "sync_session", session)
        event.listen(blocking, "after_commit", lambda _: shop.enqueue(shop.ship))
        play(shop, session, "commit enqueue close")

    shop._run(handle)

    assert len(shop.app.jobs.list()) == 4


def test_uncommitted_writes_of_another_thread_refuse_nothing(app, tmp_path):
    with closing(SqlalchemyShop(app, f"sqlite:///{tmp_path}/shop.db")) as shop, shop.sessions() as session:
        play(shop, session, "write")
        assert Context().run(shop.ship.enqueue).created
