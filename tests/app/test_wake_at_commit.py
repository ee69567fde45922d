"""Of the transactions that cannot notify after their commit, only three notify at a time, and workers poll for the rest."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any

import asyncpg
import psycopg
import pytest
from django.db import transaction
from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import Session

from relet.clock import ManualClock
from relet.store.port.values import ClaimRequest, JobUpdates, Lane
from relet.store.postgres.notifier import MAX_EMPTY_POLLS, POLLING_US
from tests.app.test_django import project  # noqa: F401  `project` is a fixture.
from tests.app.test_enqueue_round_trips import proxy  # noqa: F401  `proxy` is a fixture.
from tests.app.test_transactions_postgres import driver_url
from tests.app.test_wake_after_commit import Shop, in_django, shop  # noqa: F401  `shop` is a fixture.
from tests.store.postgres.test_notifier import NOW, not_woken, received
from tests.support.commits import committing

# ruff: noqa: F811  The parameter `shop` is the imported fixture.


def on_psycopg(shop: Shop, jobs: int) -> None:
    with psycopg.connect(shop.url) as connection:
        shop.enqueue(jobs, connection)


def on_async_psycopg(shop: Shop, jobs: int) -> None:
    async def main() -> None:
        async with await psycopg.AsyncConnection.connect(shop.url) as connection:
            await shop.app.aenqueue_many([shop.task.call(n) for n in range(jobs)], tx=connection)

    asyncio.run(main())


def on_asyncpg(shop: Shop, jobs: int) -> None:
    async def main() -> None:
        connection = await asyncpg.connect(shop.url)
        async with connection.transaction():
            await shop.app.aenqueue_many([shop.task.call(n) for n in range(jobs)], tx=connection)
        await connection.close()

    asyncio.run(main())


def on_sqlalchemy_connection(shop: Shop, jobs: int) -> None:
    with create_engine(driver_url(shop.url, "psycopg"), poolclass=NullPool).begin() as connection:
        shop.enqueue(jobs, connection)


def in_session_of_a_connection(shop: Shop, jobs: int) -> None:
    engine = create_engine(driver_url(shop.url, "psycopg"), poolclass=NullPool)
    with engine.begin() as outer, Session(outer) as session, session.begin():
        shop.enqueue(jobs, session)


def in_django_without_autocommit(shop: Shop, jobs: int) -> None:
    transaction.set_autocommit(False)
    in_django(shop, jobs)
    transaction.commit()


@contextmanager
def three_commits(shop: Shop) -> Iterator[list[psycopg.Connection[Any]]]:
    """Keep three transactions in the middle of their commits, beside one that is merely open."""
    with shop.other_producer(), committing(shop.url, lambda connection: shop.enqueue(1, connection)) as connections:
        yield connections


def polls_slowly(shop: Shop) -> bool:
    """Let the worker poll a queue without jobs, and return whether it is to go on polling."""
    sleeper = shop.sleeper
    request = ClaimRequest(1, (Lane("empty", 0),), ("t",))
    result = sleeper.store.turn(sleeper.id, (), JobUpdates(), request)
    assert result.is_awake == result.polls_slowly
    return result.polls_slowly


@pytest.mark.slow
@pytest.mark.parametrize("jobs", [1, 20])
@pytest.mark.parametrize(
    "enqueue",
    [
        on_psycopg,
        on_async_psycopg,
        on_asyncpg,
        on_sqlalchemy_connection,
        in_session_of_a_connection,
        in_django_without_autocommit,
    ],
)
def test_commit_notifies_unless_three_others_are_doing_so(
    shop: Shop, enqueue: Callable[[Shop, int], None], jobs: int
) -> None:
    with three_commits(shop) as others:
        enqueue(shop, jobs)
        assert not_woken(shop.sleeper)

        others[0].rollback()
        enqueue(shop, jobs)
        assert not not_woken(shop.sleeper)


@pytest.mark.parametrize("ends", ["by empty polls", "in time"])
def test_worker_polls_for_the_silent_jobs_and_is_then_notified_again(shop: Shop, ends: str) -> None:
    shop.sleeper.store.real_clock = clock = ManualClock()
    with three_commits(shop) as (first, second, third), psycopg.connect(shop.url) as silent:
        shop.enqueue(1, silent)
        silent.execute("set constraints all immediate")
        first.commit()
        second.commit()
        assert received(shop.sleeper) == [{NOW}]
        assert not polls_slowly(shop)

        third.commit()
        assert shop.sleeper.is_woken()
        assert len(shop.sleeper.claim(10)) == 3
        assert polls_slowly(shop)

        silent.commit()
        assert not_woken(shop.sleeper)
        assert len(shop.sleeper.claim(10)) == 1

    if ends == "in time":
        clock.advance(POLLING_US)
    else:
        assert all(polls_slowly(shop) for _ in range(MAX_EMPTY_POLLS - 1))
    assert not polls_slowly(shop)
    received(shop.sleeper)
    on_psycopg(shop, 1)
    assert received(shop.sleeper) == [{NOW}]


def test_transactions_that_stay_open_or_roll_back_silence_no_other(shop: Shop) -> None:
    with ExitStack() as stack:
        connections = [stack.enter_context(closing(psycopg.connect(shop.url))) for _ in range(8)]
        for connection in connections:
            shop.enqueue(1, connection)
        connections[0].rollback()

        for connection in connections[:0:-1]:
            connection.commit()
            assert received(shop.sleeper) == [{NOW}]


def test_job_wakes_a_worker_after_a_savepoint_with_the_first_job_was_rolled_back(shop: Shop) -> None:
    with shop.other_producer(), psycopg.connect(shop.url, autocommit=True) as connection, connection.transaction():
        with connection.transaction(force_rollback=True):
            shop.enqueue(1, connection)
        shop.enqueue(1, connection)

    assert received(shop.sleeper) == [{NOW}]


def test_role_without_access_to_the_store_can_commit_a_job(shop: Shop) -> None:
    with shop.other_producer(), psycopg.connect(shop.url) as connection:
        shop.enqueue(1, connection)
        connection.execute("set local role pg_signal_backend")

    assert received(shop.sleeper) == [{NOW}]


@pytest.mark.slow
def test_transaction_that_fills_many_lanes_holds_few_locks_and_notifications(shop: Shop) -> None:
    locks = "select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()"
    with shop.other_producer(), psycopg.connect(shop.url) as connection:
        for priority in range(100):
            shop.task.options(tx=connection, priority=priority).enqueue(1)
        connection.execute("set constraints all immediate")
        assert connection.execute(locks).fetchone() == (2,)

    (notifications,) = received(shop.sleeper)
    assert len(notifications) < 50
    assert None in {notification.lane for notification in notifications}, "the other lanes wake every worker"
