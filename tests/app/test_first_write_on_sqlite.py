"""Test that Relet's write, as the first of a caller's SQLite transaction, succeeds after another connection's write.

SQLite waits for the write lock only in a transaction that has not read yet. The other writer commits as soon as the
caller starts to write, so a read before that makes the write fail.
"""

import asyncio
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
import sqlalchemy
from django.db import connection as django_connection
from django.db import transaction
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from relet import App
from tests.app.test_django import project, use_database
from tests.support.sqlite import put_database

__all__ = ["project"]

Trace = Callable[[str], None]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    put_database(tmp_path / "shop.db")
    return tmp_path / "shop.db"


@pytest.fixture
def app(path: Path) -> Iterator[App]:
    with App(f"sqlite+stdlib:///{path}") as made:
        made.task(name="mail")(lambda: None)
        made.open()
        yield made


@pytest.fixture
def trace(app: App, path: Path) -> Iterator[Trace]:
    """Hold the write lock, and yield a trace callback with which a connection's first write makes the holder commit."""
    with closing(sqlite3.connect(path, check_same_thread=False)) as holder:
        holder.execute("create table orders (id integer)")
        holder.execute("insert into orders values (1)")

        def commit_at_write(sql: str) -> None:
            if any(word in sql.lower().split() for word in ("insert", "update", "delete", "immediate")):
                holder.commit()

        yield commit_at_write
        assert not holder.in_transaction


def begin_explicitly(engine: sqlalchemy.Engine) -> None:
    """Apply SQLAlchemy's recipe for savepoints on SQLite, with which a session's transaction begins deferred."""
    sqlalchemy.event.listen(engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
    sqlalchemy.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("begin"))


def with_sqlite3(path: Path, trace: Trace, write: Callable[[object], object]) -> None:
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.set_trace_callback(trace)
        connection.execute("begin")
        write(connection)


def with_django(path: Path, trace: Trace, write: Callable[[object], object]) -> None:
    use_database(ENGINE="django.db.backends.sqlite3", NAME=str(path))
    try:
        with transaction.atomic():
            django_connection.connection.set_trace_callback(trace)
            write(django_connection)
    finally:
        use_database(ENGINE="django.db.backends.dummy")


def with_sqlalchemy(path: Path, trace: Trace, write: Callable[[object], object]) -> None:
    engine = sqlalchemy.create_engine(f"sqlite:///{path}")
    begin_explicitly(engine)
    with Session(engine) as session, session.begin():
        session.connection().connection.driver_connection.set_trace_callback(trace)
        write(session)
    engine.dispose()


@pytest.mark.parametrize("transact", [with_django, with_sqlite3, with_sqlalchemy])
@pytest.mark.parametrize("kind", ["job", "event", "schedule"])
def test_first_write_of_a_transaction_follows_another_writer(
    app: App, path: Path, trace: Trace, kind: str, transact: Callable[..., None]
) -> None:
    call = app.tasks["mail"].call()
    writes = {
        "job": lambda tx: app.enqueue_many([call], tx=tx),
        "event": lambda tx: app.emit("paid", tx=tx),
        "schedule": lambda tx: app.schedules.upsert("digest", call, every="1h", tx=tx),
    }

    transact(path, trace, writes[kind])

    assert count_written(path, kind) == 1


@pytest.mark.parametrize("kind", ["job", "event", "schedule"])
def test_first_write_of_an_async_session_follows_another_writer(app: App, path: Path, trace: Trace, kind: str) -> None:
    call = app.tasks["mail"].call()
    writes = {
        "job": lambda tx: app.aenqueue_many([call], tx=tx),
        "event": lambda tx: app.aemit("paid", tx=tx),
        "schedule": lambda tx: app.schedules.aupsert("digest", call, every="1h", tx=tx),
    }

    async def main() -> None:
        engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
        begin_explicitly(engine.sync_engine)
        try:
            async with AsyncSession(engine) as session, session.begin():
                pooled = await (await session.connection()).get_raw_connection()
                await pooled.driver_connection.set_trace_callback(trace)
                await writes[kind](session)
        finally:
            await engine.dispose()

    asyncio.run(main())

    assert count_written(path, kind) == 1


def count_written(path: Path, kind: str) -> int:
    with closing(sqlite3.connect(path)) as reader:
        return reader.execute(f"select count(*) from relet_{kind}").fetchone()[0]
