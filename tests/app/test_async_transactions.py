"""Test concurrent transactions in async code. Each must complete, and a waiting one must not block the others."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context

import psycopg
import pytest
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from relet import App, Context, Retry, Task
from relet.errors import UniqueConflict

MANY = 12
"""A number of concurrent callers that exceeds the size of any thread pool they could share."""


@pytest.fixture
def ship(app: App) -> Task[[int], None]:
    @app.task(name="ship")
    def ship(number: int) -> None: ...

    return ship


def test_concurrent_async_transactions_do_not_deadlock(app: App, ship: Task[[int], None]) -> None:
    async def order(number: int) -> None:
        async with app.transaction():
            await asyncio.sleep(0)
            await ship.aenqueue(number)

    async def main() -> None:
        await asyncio.gather(*(order(n) for n in range(MANY)), *(ship.aenqueue(n) for n in range(MANY)))

    asyncio.run(asyncio.wait_for(main(), 25))
    assert len(app.jobs.list()) == 2 * MANY


def test_enqueue_still_works_after_a_waiting_async_transaction_is_cancelled(app: App, ship: Task[[int], None]) -> None:
    transactions = [
        app.transaction(),
        app.transaction(),
    ]  # Keep references, so that garbage collection does not close the transactions.

    async def main() -> None:
        async def second() -> None:
            async with transactions[1]:
                await ship.aenqueue(1)
                await asyncio.Event().wait()  # On PostgreSQL, this transaction begins without waiting.

        outside = copy_context()
        async with transactions[0]:
            waiting = asyncio.create_task(second(), context=outside)
            await asyncio.sleep(0.05)  # Let the second transaction's thread request the write lock.
            waiting.cancel()
            await asyncio.wait([waiting])
        await ship.aenqueue(2)

    asyncio.run(asyncio.wait_for(main(), 25))
    assert len(app.jobs.list()) == 1


@pytest.mark.slow
def test_transaction_cancelled_during_an_enqueue_writes_nothing_and_later_enqueues_still_work(
    app: App, ship: Task[[int], None]
) -> None:
    async def order() -> None:
        async with app.transaction():
            while True:
                await app.aenqueue_many(ship.call(n) for n in range(500))

    async def main() -> None:
        for ms in range(8):
            with suppress(TimeoutError):
                await asyncio.wait_for(order(), 0.05 + ms / 1000)
        await ship.aenqueue(1)

    asyncio.run(asyncio.wait_for(main(), 25))
    assert len(app.jobs.list()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("plain", [False, True])
def test_concurrent_async_jobs_can_await_inside_their_transactions(
    app: App, ship: Task[[int], None], plain: bool
) -> None:
    @app.task(name="pay", retry=Retry(on=()), queue="pay")
    async def pay(ctx: Context, number: int) -> None:
        if plain:
            with ctx.transaction():
                await asyncio.sleep(0.01)
                await ship.aenqueue(number)
        else:
            async with ctx.transaction():
                await asyncio.sleep(0.01)
                await ship.aenqueue(number)

    count = (
        3 if plain else MANY
    )  # On SQLite, a sync transaction is retried after a second if the loop's thread is already in one.
    with app.worker(queues={"pay": count}):
        for job in [pay.enqueue(n) for n in range(count)]:
            job.result("25s")
    assert len(app.jobs.list(task=ship)) == count


def test_async_function_decorated_with_transaction_rolls_back_its_jobs_when_it_raises(
    app: App, ship: Task[[int], None]
) -> None:
    @app.transaction()
    async def order(number: int) -> int:
        await ship.aenqueue(number)
        return 1 // number

    with pytest.raises(ZeroDivisionError):
        asyncio.run(order(0))
    assert asyncio.run(order(1)) == 1
    assert [job.args["number"] for job in app.jobs.list()] == [1]


def test_unique_key_conflict_does_not_roll_back_other_enqueues_in_the_session(
    shared_url: str,
) -> None:
    engine = create_async_engine(
        shared_url.replace("sqlite:", "sqlite+aiosqlite:").replace("postgresql:", "postgresql+psycopg:")
    )

    async def order(app: App) -> list[bool]:
        @app.task(name="ship", unique="{number}", on_conflict="raise")
        def ship(number: int) -> None: ...

        await ship.aenqueue(2)
        async with AsyncSession(engine) as session, session.begin():
            await session.connection()
            calls = (ship.options(tx=session).aenqueue(number) for number in range(4))
            answers = await asyncio.gather(*calls, return_exceptions=True)
        await engine.dispose()
        return [isinstance(answer, UniqueConflict) for answer in answers]

    with App(shared_url) as app:
        assert asyncio.run(order(app)) == [False, False, True, False]
        assert sorted(job.args["number"] for job in app.jobs.list()) == [0, 1, 2, 3]


@pytest.mark.slow
def test_unique_key_conflict_does_not_roll_back_jobs_enqueued_by_other_threads(
    kept_pg_url: str,
) -> None:
    with App(kept_pg_url) as app:

        @app.task(name="ship", unique="{number}", on_conflict="raise")
        def ship(number: int) -> None: ...

        def order(number: int) -> None:
            with suppress(UniqueConflict):
                ship.options(tx=connection).enqueue(number % 2 * number)

        ship.enqueue(0)
        with psycopg.connect(kept_pg_url) as connection, ThreadPoolExecutor(4) as pool:
            list(pool.map(order, range(16)))
        assert sorted(job.args["number"] for job in app.jobs.list()) == [0, *range(1, 16, 2)]
