"""An enqueue's `tx` must lead to the store's own database, under whatever address."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import pytest
import sqlalchemy
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Session

from relet import App, Task
from relet.errors import UsageError
from relet.store.external_tx.connection import IDENTITY_SQL
from tests.app.test_transactions_postgres import driver_url


class Shop(DeclarativeBase): ...


class Archive(DeclarativeBase): ...


@pytest.fixture
def app(kept_pg_url: str) -> Iterator[App]:
    with App(kept_pg_url) as made:
        yield made


def ship_task(app: App) -> Task[[], None]:
    def ship() -> None: ...

    return app.task(name="ship")(ship)


def test_enqueue_is_refused_in_a_transaction_on_a_different_database(app: App, new_migrated_pg_url: str) -> None:
    ship = ship_task(app)
    refused = "different database than the store"

    async def enqueue_on_async_connections() -> None:
        connection: Any = await asyncpg.connect(new_migrated_pg_url)
        async with connection.transaction():
            with pytest.raises(UsageError, match=refused):
                await ship.options(tx=connection).aenqueue()
        await connection.close()
        engine = create_async_engine(driver_url(new_migrated_pg_url, "asyncpg"))
        async with AsyncSession(engine) as session, session.begin():
            with pytest.raises(UsageError, match=refused):
                await ship.options(tx=session).aenqueue()
        await engine.dispose()

    with psycopg.connect(new_migrated_pg_url) as connection:
        with pytest.raises(UsageError, match=refused):
            ship.options(tx=connection).enqueue()
        with pytest.raises(UsageError, match=refused):
            app.emit("paid", tx=connection)
        asyncio.run(enqueue_on_async_connections())
        assert connection.execute("select count(*) from relet.job").fetchone() == (0,)


def test_connection_to_the_same_database_through_another_url_is_accepted(
    app: App, kept_pg_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The identity of the database is checked only once."""
    ship = ship_task(app)
    statements: list[object] = []
    execute = psycopg.Cursor[Any].execute

    def recording(cursor: Any, query: Any, *args: Any, **kwargs: Any) -> Any:
        statements.append(query)
        return execute(cursor, query, *args, **kwargs)

    monkeypatch.setattr(psycopg.Cursor, "execute", recording)
    other_address = make_conninfo("", **conninfo_to_dict(kept_pg_url) | {"options": "-c work_mem=5MB"})
    for _ in range(3):
        with psycopg.connect(other_address) as connection:
            ship.options(tx=connection).enqueue()
    assert len(app.jobs.list()) == 3
    assert statements.count(IDENTITY_SQL.encode()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("engine_name", ["sqlite", "postgres"])
def test_enqueue_picks_the_right_engine_from_a_multi_database_sqlalchemy_session(
    engine_name: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    if engine_name == "sqlite":
        store_url = own_url = f"sqlite:///{tmp_path / 'shop.db'}"
        other_url = f"sqlite:///{tmp_path / 'archive.db'}"
    else:
        store_url = request.getfixturevalue("kept_pg_url")
        own_url = driver_url(store_url, "psycopg")
        other_url = driver_url(request.getfixturevalue("new_migrated_pg_url"), "psycopg")
    own, twin, other = map(sqlalchemy.create_engine, (own_url, own_url, other_url))
    with App(store_url) as app, ExitStack() as stack:
        for engine in (own, twin, other):
            stack.callback(engine.dispose)
        ship = ship_task(app)
        app.open()
        for default in (None, other):
            with Session(default, binds={Archive: other, Shop: own}) as session:
                ship.options(tx=session).enqueue()
                session.rollback()
                ship.options(tx=session).enqueue()
                session.commit()
        for second, problem in ((other, "no bind"), (twin, "several binds")):
            binds: Any = {Archive: second, Shop: other if second is other else own}
            with Session(binds=binds) as session, pytest.raises(UsageError, match=problem):
                ship.options(tx=session).enqueue()
        assert len(app.jobs.list()) == 2
