"""A worker inside an async web server never shares a connection with the server's event loop."""

import asyncio
from collections import defaultdict

import pytest
from sqlalchemy import NullPool, create_engine, event, make_url, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from relet.contrib.sqlalchemy import Database
from tests.atomic.orms import ASYNC_DRIVERS, METADATA, with_driver
from tests.support.waiting import until

INSERT = text("insert into entry values ('row')")


@pytest.fixture(params=["postgres", pytest.param("mariadb", marks=pytest.mark.system)])
def url(request):
    url = request.getfixturevalue("pg_url" if request.param == "postgres" else "mariadb_url")
    METADATA.create_all(create_engine(with_driver(url), poolclass=NullPool))
    return url


def watch_loops(engine):
    """Return the loops that use each connection, and the connections that are closed."""
    loops = defaultdict(set)
    closed = set()
    event.listen(engine.sync_engine, "checkout", lambda driver, *_: loops[driver].add(asyncio.get_running_loop()))
    event.listen(engine.sync_engine, "close", lambda driver, _: closed.add(driver))
    return loops, closed


@pytest.mark.parametrize("first", ["server", "worker"])
@pytest.mark.parametrize("kind", ["atomic", "plain", "asyncio.run"])
def test_requests_and_jobs_keep_their_rows_and_the_worker_closes_its_connections(app, url, kind, first):
    pings = url.startswith("postgresql")  # Older SQLAlchemy cannot ping aiomysql beside a recent PyMySQL.
    engine = create_async_engine(with_driver(url, ASYNC_DRIVERS), pool_size=2, max_overflow=0, pool_pre_ping=pings)
    sessions = async_sessionmaker(engine)
    loops, closed = watch_loops(engine)
    db = kind == "atomic" and Database(app, sessions)

    async def write() -> None:
        async with sessions.begin() as session:
            await session.execute(INSERT)

    async def write_atomically() -> None:
        await db.session.execute(INSERT)

    bodies = {"atomic": write_atomically, "plain": write, "asyncio.run": lambda: asyncio.run(write())}
    task = app.task(name="write", atomic=db, retry=1)(bodies[kind])

    async def run_job():
        await (await task.aenqueue()).aresult("30s")

    async def serve():
        if first == "server":
            await write()
        async with app.worker():
            if first == "worker":
                await run_job()
            await asyncio.gather(*(call() for _ in range(5) for call in (write, run_job)))
        async with engine.connect() as connection:
            assert await connection.scalar(text("select count(*) from entry")) == 11
        await engine.dispose()

    asyncio.run(serve())

    assert {len(each) for each in loops.values()} == {1}
    until(lambda: closed >= loops.keys())


@pytest.mark.parametrize(("driver", "is_shared"), [("asyncpg", False), ("psycopg", True)])
def test_worker_keeps_the_engines_pool_where_that_is_safe(app, pg_url, driver, is_shared):
    engine = create_async_engine(make_url(pg_url).set(drivername=f"postgresql+{driver}"))
    pool = engine.pool

    @app.task(retry=1)
    async def count_connections() -> int:
        async with engine.connect():
            return pool.checkedout()

    async def serve():
        if is_shared:
            await count_connections()
        async with app.worker():
            assert await (await count_connections.aenqueue()).aresult("30s") == 1
        await engine.dispose()

    asyncio.run(serve())
