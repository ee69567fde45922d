"""Test enqueues on the caller's own connection that are rolled back, interrupted, cancelled or pipelined."""

import asyncio
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any

import anyio
import asyncpg
import psycopg
import pytest
from sqlalchemy import event
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from relet import App, chain, group
from tests.app.work import work_off
from tests.support.sqlite import put_database


@contextmanager
def app_with_task(url: str) -> Iterator[tuple[App, Any]]:
    with App(url) as app:

        @app.task(name="ship", unique="ship:{number}")
        def ship(number: int) -> None: ...

        yield app, ship


WRITES: dict[str, Callable[[Any, object], Any]] = {
    "chain.enqueue": lambda ship, tx: chain(ship.call(1)).enqueue(tx=tx),
    "chain.aenqueue": lambda ship, tx: chain(ship.call(1)).aenqueue(tx=tx),
    "group.enqueue": lambda ship, tx: group(ship.call(1)).enqueue(tx=tx),
    "group.aenqueue": lambda ship, tx: group(ship.call(1)).aenqueue(tx=tx),
    "app.emit": lambda ship, tx: ship.app.emit("paid", tx=tx),
    "app.aemit": lambda ship, tx: ship.app.aemit("paid", tx=tx),
}


@pytest.mark.parametrize("method", WRITES)
def test_chains_groups_and_events_are_stored_only_if_the_transaction_commits(tmp_path: Path, method: str) -> None:
    count_rows = "select (select count(*) from relet_job) + (select count(*) from relet_event)"
    put_database(file := tmp_path / "shop.db")
    with app_with_task(f"sqlite:///{file}") as (_, ship), closing(sqlite3.connect(file)) as db:
        for end, expected in ((db.rollback, 0), (db.commit, 1)):
            db.execute("begin")
            if asyncio.iscoroutine(result := WRITES[method](ship, db)):
                asyncio.run(result)
            end()
            assert db.execute(count_rows).fetchone() == (expected,)


def test_enqueue_interrupted_by_ctrl_c_writes_either_a_complete_job_or_nothing(tmp_path: Path) -> None:
    class Interrupted(sqlite3.Connection):
        left = 0

        def executemany(self, *args: Any) -> Any:
            super().executemany(*args)
            self.left -= 1
            if self.left == 0:
                raise KeyboardInterrupt

    put_database(file := tmp_path / "shop.db")
    with app_with_task(f"sqlite:///{file}") as (app, ship), closing(sqlite3.connect(file, factory=Interrupted)) as db:
        for db.left in count(1):
            with db, suppress(KeyboardInterrupt):
                assert ship.options(tx=db).enqueue(1).created
                break
        assert work_off(app) == 1


@pytest.mark.slow
def test_cancelled_async_enqueue_writes_either_a_complete_job_or_nothing(
    kept_pg_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    write, left = psycopg.AsyncCursor.executemany, 0

    async def cancelled(*args: Any) -> None:
        nonlocal left
        await write(*args)
        left -= 1
        if left == 0:
            raise asyncio.CancelledError

    async def main() -> None:
        nonlocal left
        async with await psycopg.AsyncConnection.connect(kept_pg_url) as db:
            for writes in count(1):
                left = writes
                with suppress(asyncio.CancelledError):
                    jobs = await app.aenqueue_many([ship.call(1), ship.call(1)], tx=db)
                    assert jobs[0].created
                    assert writes > 1, "no attempt was cancelled"
                    break
                await db.commit()

    monkeypatch.setattr(psycopg.AsyncCursor, "executemany", cancelled)
    with app_with_task(kept_pg_url) as (app, ship):
        asyncio.run(main())
        assert work_off(app) == len(app.jobs.list()) == 1


def test_cancellation_propagates_from_enqueue_on_sqlalchemy_session(tmp_path: Path) -> None:
    async def main() -> None:
        engine = create_async_engine(f"sqlite+aiosqlite:///{file}")

        @event.listens_for(engine.sync_engine, "after_cursor_execute")
        def cancel(_connection: object, _cursor: object, sql: str, *_: object) -> None:
            if sql.startswith("savepoint"):
                call.cancel()

        async with AsyncSession(engine) as session:
            call = asyncio.create_task(ship.options(tx=session).aenqueue(1))
            await asyncio.wait([call])
        await engine.dispose()
        assert call.cancelled()

    put_database(file := tmp_path / "shop.db")
    with app_with_task(f"sqlite:///{file}") as (_, ship):
        asyncio.run(main())


def test_enqueue_works_on_a_psycopg_connection_in_pipeline_mode(kept_pg_url: str) -> None:
    async def awaited() -> list[bool]:
        async with await psycopg.AsyncConnection.connect(kept_pg_url) as db, db.pipeline():
            return [(await ship.options(tx=db).aenqueue(number)).created for number in (1, 2)]

    with app_with_task(kept_pg_url) as (app, ship):
        with psycopg.connect(kept_pg_url) as db, db.pipeline():
            assert ship.options(tx=db).enqueue(2).created
            db.rollback()
            assert [ship.options(tx=db).enqueue(1).created for _ in range(2)] == [True, False]
        assert asyncio.run(awaited()) == [False, True]
        assert work_off(app) == 2


def test_enqueue_cancelled_by_anyio_does_not_leave_its_unique_key_reserved(
    kept_pg_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A cancelled AnyIO scope also cancels every later await inside it."""
    write, execute = asyncpg.Connection.executemany, asyncpg.Connection.execute
    scopes: list[anyio.CancelScope] = []

    async def cancelled(*args: Any) -> None:
        await write(*args)
        scopes[0].cancel()
        await anyio.sleep_forever()

    async def late(*args: Any) -> None:
        await asyncio.sleep(0)  # Imitate asyncpg, which first waits for the cancelled statement to finish.
        await execute(*args)

    async def main() -> None:
        db = await asyncpg.connect(kept_pg_url)
        async with db.transaction():
            with monkeypatch.context() as patch, anyio.CancelScope() as scope:
                scopes.append(scope)
                patch.setattr(asyncpg.Connection, "executemany", cancelled)
                patch.setattr(asyncpg.Connection, "execute", late)
                await app.aenqueue_many([ship.call(1), ship.call(2)], tx=db)
        await db.close()
        assert scope.cancelled_caught

    with app_with_task(kept_pg_url) as (app, ship):
        asyncio.run(main())
        assert ship.enqueue(1).created
        assert work_off(app) == 1


@pytest.mark.slow
def test_database_error_in_single_enqueue_leaves_transaction_usable(migrated_pg_url: str) -> None:
    with app_with_task(migrated_pg_url) as (app, ship), psycopg.connect(migrated_pg_url) as db:
        db.execute("alter table relet.ready add constraint refuse check (queue <> 'refused')")
        with pytest.raises(psycopg.errors.CheckViolation):
            ship.options(tx=db, queue="refused").enqueue(1)
        db.execute("alter table relet.ready drop constraint refuse")

        assert ship.options(tx=db).enqueue(1).created, "the failed enqueue must not keep the unique key"
        assert db.execute("show lock_timeout").fetchone() == ("0",)
        db.commit()
        assert work_off(app) == 1


@pytest.mark.slow
def test_cancelled_single_enqueue_leaves_transaction_usable(kept_pg_url: str) -> None:
    async def main() -> None:
        db = await asyncpg.connect(kept_pg_url)
        async with db.transaction():
            await ship.options(tx=db).aenqueue(2)
            blocked = asyncio.create_task(ship.options(tx=db).aenqueue(1))
            await asyncio.sleep(0)
            blocked.cancel()
            await asyncio.wait([blocked])
            assert blocked.cancelled()
        await db.close()

    with app_with_task(kept_pg_url) as (app, ship), closing(psycopg.connect(kept_pg_url)) as other:
        ship.options(tx=other).enqueue(1)
        asyncio.run(main())
        assert work_off(app) == 1


def test_enqueue_raises_instead_of_retrying_when_postgres_cancels_its_statement(migrated_pg_url: str) -> None:
    with app_with_task(migrated_pg_url) as (_, ship), closing(psycopg.connect(migrated_pg_url)) as db:
        db.execute("""
            create sequence relet.inserts;
            alter table relet.ready add constraint cancel_first_insert check (
                case when nextval('relet.inserts') > 1 then true
                     when pg_cancel_backend(pg_backend_pid()) then pg_sleep(30) is null end)""")
        with pytest.raises(psycopg.errors.QueryCanceled):
            ship.options(tx=db).enqueue(1)

        assert ship.options(tx=db).enqueue(1).created, "the transaction stays usable, and the unique key is free"
