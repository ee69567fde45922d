"""Every guard sees the same pending writes in SQLAlchemy, on every driver, and none of them stops a correct program."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, suppress
from types import SimpleNamespace

import pytest
from sqlalchemy import Column, Integer, MetaData, NullPool, Table, create_engine, exc, select, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from relet import App, Context
from relet.contrib.sqlalchemy import Database
from relet.errors import UsageError
from relet.testing import relet_test
from tests.atomic.orms import ASYNC_DRIVERS, DRIVERS, with_driver

SEATS = Table("seats", MetaData(), Column("id", Integer, primary_key=True), Column("owner", Integer))
INSERT = "insert into seats values (2, 0)"
NO_ROW = "update seats set owner = 1 where id = 9"


def commit_through_driver(handle):
    (handle.connection() if isinstance(handle, Session) else handle).connection.commit()


def in_savepoint(end, *steps):
    def run(handle):
        savepoint = handle.begin_nested()
        play(handle, steps)
        getattr(savepoint, end)()

    return run


COUNTED = {
    "statement": [INSERT],
    "comment first": [f"/* tag */ {INSERT}"],
    "returning": [f"{INSERT} returning id"],
    "construct": [SEATS.delete().returning(SEATS.c.id)],
    "list of rows": [lambda handle: handle.execute(SEATS.insert(), [{"id": 2}, {"id": 3}])],
    "then no row": [INSERT, NO_ROW],
    "before a savepoint": [INSERT, in_savepoint("rollback", "delete from seats")],
    "released savepoint": [NO_ROW, in_savepoint("commit", INSERT)],
    "before an inner savepoint": [NO_ROW, in_savepoint("commit", INSERT, in_savepoint("rollback", NO_ROW))],
    "after a commit": ["delete from seats where id = 9", lambda handle: handle.commit(), INSERT],
}
HARMLESS = {
    "query": [select(SEATS), "select * from seats"],
    "no row": [NO_ROW],
    "no row returned": [f"{NO_ROW} returning id", SEATS.delete().where(SEATS.c.id == 9).returning(SEATS.c.id)],
    "duplicate": ["select 1", "insert into seats values (1, 0) on conflict do nothing returning id"],
    "undone savepoint": [NO_ROW, in_savepoint("rollback", INSERT)],
    "undone outer savepoint": [NO_ROW, in_savepoint("rollback", INSERT, in_savepoint("commit", NO_ROW))],
    "temporary table": ["create temp table picked (id int)", "insert into picked select id from seats"],
    "copied table": ["create temp table picked as select id from seats"],
    "rolled back": [INSERT, lambda handle: handle.rollback(), "select 1"],
    "committed through the driver": ["update seats set owner = 0", commit_through_driver],
}
HARMLESS_ON_POSTGRES = {
    "locks": ["lock table seats", "select * from seats for update"],
    "setting": ["set local statement_timeout = '20s'", "select set_config('app.tenant', 'a', true)"],
    "lock and no row after a commit": [
        "update seats set owner = 0",
        lambda handle: handle.commit(),
        "select * from seats for update",
        NO_ROW,
    ],
}
SEEN_ONLY_BY_POSTGRES = {
    "truncate": ["truncate seats"],
    "view": ["create view owners as select owner from seats"],
    "query that writes": [f"with new as ({INSERT} returning id) select * from new"],
    "staging table": ["create temp table new as select 2 as id, 0 as owner", "insert into seats select * from new"],
}


def play(handle, steps):
    for step in steps:
        if callable(step):
            step(handle)
        elif (result := handle.execute(text(step) if isinstance(step, str) else step)).returns_rows:
            result.all()


@pytest.fixture(params=["sqlite", "postgres"])
def shop(request, tmp_path):
    is_postgres = request.param == "postgres"
    url = request.getfixturevalue("pg_url") if is_postgres else f"sqlite:///{tmp_path}/shop.db"
    engine = create_engine(with_driver(url), poolclass=NullPool)
    with engine.begin() as connection:
        SEATS.create(connection)
        connection.execute(SEATS.insert().values(id=1, owner=0))
    with relet_test(app := App(), errors="ignore") as t:

        def run(function):
            job = app.task(name=f"work{len(app.tasks)}", retry=1)(function).enqueue()
            t.run_until_idle()
            return job.info()

        yield SimpleNamespace(
            app=app,
            run=run,
            url=url,
            engine=engine,
            async_engine=create_async_engine(with_driver(url, ASYNC_DRIVERS), poolclass=NullPool),
            harmless=HARMLESS | (HARMLESS_ON_POSTGRES if is_postgres else {}),
            uncounted=SEEN_ONLY_BY_POSTGRES if is_postgres else {},
        )


def closing_task(shop, kind, steps):
    """Return a task that plays the steps, and closes its session or connection without a commit."""

    def blocking() -> None:
        with Session(shop.engine) if "session" in kind else shop.engine.connect() as handle:
            play(handle, steps)

    async def awaiting() -> None:
        engine = shop.async_engine
        if "psycopg" in kind and engine.dialect.name == "postgresql":
            engine = create_async_engine(with_driver(shop.url, DRIVERS), poolclass=NullPool)
        async with AsyncSession(engine) if "session" in kind else engine.connect() as handle:
            await handle.run_sync(play, steps)

    return awaiting if "async" in kind else blocking


@pytest.mark.parametrize("kind", ["session", "connection", "async session", "async connection", "async psycopg"])
def test_closing_fails_the_job_only_if_writes_are_pending(shop, kind):
    lost = COUNTED | shop.uncounted

    errors = {name: shop.run(closing_task(shop, kind, steps)).error for name, steps in (lost | shop.harmless).items()}

    assert {name for name, error in errors.items() if error} == set(lost)
    assert all(f"began to use at {__file__}:" in errors[name] for name in lost)


@pytest.mark.filterwarnings("ignore:.*was called on a running event loop")
@pytest.mark.parametrize("is_async", [False, True])
def test_checkpoint_and_enqueue_are_refused_only_if_writes_are_pending(shop, is_async):
    Database(shop.app, sessionmaker(shop.engine))
    ship = shop.app.task(name="ship")(lambda: None)
    pending = COUNTED | ({} if is_async else shop.uncounted)

    def is_refused(call):
        with suppress(UsageError):
            call()
            return False
        return True

    def refusals(steps):
        def blocking(ctx: Context) -> list[bool]:
            with Session(shop.engine) as session:
                play(session, steps)
                found = [is_refused(lambda: ctx.checkpoint(1)), is_refused(ship.enqueue)]
                session.rollback()
            return found

        async def awaiting(ctx: Context) -> list[bool]:
            async with AsyncSession(shop.async_engine) as session:
                await session.run_sync(play, steps)
                found = [is_refused(lambda: ctx.checkpoint(1)), is_refused(ship.enqueue)]
                await session.rollback()
            return found

        return shop.run(awaiting if is_async else blocking).result

    situations = pending | shop.harmless
    assert {name: refusals(steps) for name, steps in situations.items()} == {
        name: [name in pending] * 2 for name in situations
    }


def test_failed_statement_explains_a_discard(shop):
    def work() -> None:
        with shop.engine.connect() as connection, suppress(exc.IntegrityError):
            play(connection, [INSERT, INSERT])

    assert shop.run(work).state == "succeeded"


@pytest.mark.parametrize("closes_by_hand", [False, True])
@pytest.mark.parametrize(("fails", "state"), [(False, "dead"), (True, "succeeded")])
def test_exception_explains_the_discard_of_an_async_connection(shop, closes_by_hand, fails, state):
    @asynccontextmanager
    async def connect():
        connection = await shop.async_engine.connect()
        try:
            yield connection
        finally:
            await connection.close()

    async def work() -> None:
        with suppress(KeyError):
            async with connect() if closes_by_hand else shop.async_engine.connect() as connection:
                await connection.execute(text(INSERT))
                if fails:
                    raise KeyError

    assert shop.run(work).state == state


@pytest.mark.parametrize(("statement", "state"), [("select 1", "succeeded"), (INSERT, "dead")])
def test_dropped_session_returns_its_connection_and_its_writes_are_missed(shop, statement, state):
    engine = create_engine(shop.engine.url, pool_size=1, max_overflow=0, pool_timeout=0.01)

    def work() -> None:
        for _ in range(2):
            Session(engine).execute(text(statement))
            gc.collect()

    job = shop.run(work)
    engine.dispose()

    assert job.state == state
    assert state == "succeeded" or "uncommitted writes" in job.error


def test_commit_in_another_thread_saves_the_writes(shop):
    engine = create_engine(shop.engine.url, pool_size=1)

    def work() -> None:
        with closing(Session(engine)) as session, ThreadPoolExecutor(1) as pool:
            session.execute(text(INSERT))
            pool.submit(session.commit).result()
        gc.collect()

    assert shop.run(work).state == "succeeded"
    engine.dispose()


def test_asyncio_task_that_outlives_its_job_keeps_its_transaction(shop, tmp_path):
    may_commit = asyncio.Event()
    writers = []

    async def write(has_written: asyncio.Event) -> None:
        async with AsyncSession(shop.async_engine) as session:
            await session.execute(text(INSERT))
            has_written.set()
            await may_commit.wait()
            await session.commit()

    app = App(f"sqlite:///{tmp_path}/jobs.db")

    @app.task(retry=1)
    async def start() -> None:
        writers.append(asyncio.create_task(write(has_written := asyncio.Event())))
        await has_written.wait()

    @app.task(retry=1)
    async def finish() -> None:
        may_commit.set()
        await writers[0]

    with app, app.worker():
        start.enqueue().result("30s")
        finish.enqueue().result("30s")
    with shop.engine.connect() as connection:
        assert connection.scalars(select(SEATS.c.id).order_by("id")).all() == [1, 2]
