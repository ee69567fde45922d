"""While several transactions want to wake a worker, each sends its notification after its commit.

PostgreSQL would otherwise commit them one at a time.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

import psycopg
import pytest
from django.db import transaction
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from relet import App
from tests.app.test_django import project, use_database  # noqa: F401  `project` is a fixture.
from tests.app.test_enqueue_round_trips import proxy, traffic_of  # noqa: F401  `proxy` is a fixture.
from tests.app.test_transactions_postgres import driver_url
from tests.store.helpers import Worker
from tests.store.postgres.test_notifier import Sleeper, not_woken
from tests.support.proxy import FRONTEND, PostgresProxy
from tests.support.units import SECOND


class Shop:
    """An app that reaches its store through a proxy, and an idle worker."""

    def __init__(self, url: str, through: PostgresProxy, app: App, sleeper: Sleeper) -> None:
        self.url = url
        self.proxy = through
        self.app = app
        self.sleeper = sleeper

        @app.task(name="t")
        def task(n: int) -> None: ...

        self.task: Any = task

    def enqueue(self, jobs: int, tx: object = None) -> None:
        self.app.enqueue_many([self.task.call(n) for n in range(jobs)], tx=tx)

    @contextmanager
    def other_producer(self) -> Iterator[None]:
        """Keep another transaction open that has enqueued a job, and roll it back afterwards."""
        with closing(psycopg.connect(self.url)) as other:
            self.enqueue(1, other)
            yield


@pytest.fixture
def shop(migrated_pg_url: str, proxy: PostgresProxy) -> Iterator[Shop]:  # noqa: F811  It is the imported fixture.
    name = conninfo_to_dict(proxy.url)["dbname"]
    use_database(ENGINE="django.db.backends.postgresql", NAME=name, HOST="127.0.0.1", PORT=proxy.port, USER="postgres")
    with App(proxy.url) as app, closing(App(migrated_pg_url).open_store()) as store:
        yield Shop(migrated_pg_url, proxy, app, Sleeper(store))
    use_database(ENGINE="django.db.backends.dummy")


def in_app_transaction(shop: Shop, jobs: int) -> None:
    with shop.app.transaction():
        shop.enqueue(jobs)
        assert not_woken(shop.sleeper)


def in_django(shop: Shop, jobs: int) -> None:
    with transaction.atomic():
        with transaction.atomic():
            shop.enqueue(jobs)
        assert not_woken(shop.sleeper)


def in_session(shop: Shop, jobs: int) -> None:
    engine = create_engine(driver_url(shop.proxy.url, "psycopg"), poolclass=NullPool)
    with Session(engine) as session:
        shop.enqueue(jobs, session)
        session.rollback()
        with session.begin_nested():
            shop.enqueue(jobs, session)
        assert not_woken(shop.sleeper)
        session.commit()


def in_async_session(shop: Shop, jobs: int) -> None:
    async def main() -> None:
        engine = create_async_engine(driver_url(shop.proxy.url, "asyncpg"), poolclass=NullPool)
        async with AsyncSession(engine) as session, session.begin():
            await shop.app.aenqueue_many([shop.task.call(n) for n in range(jobs)], tx=session)

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("jobs", [1, pytest.param(20, marks=pytest.mark.slow)])
@pytest.mark.parametrize("enqueue", [Shop.enqueue, in_app_transaction, in_django, in_session, in_async_session])
def test_workers_are_notified_after_the_commit_when_several_producers_are_active(
    shop: Shop, enqueue: Callable[[Shop, int], None], jobs: int
) -> None:
    with shop.other_producer():
        lost = shop.proxy.trap(FRONTEND, containing=b"pg_notify")
        enqueue(shop, jobs)
        assert lost.sprung.is_set()
        assert not_woken(shop.sleeper), "the commit itself must not notify"
        assert len(shop.app.jobs.list()) == jobs, "a lost notification must not affect the enqueue"

        transaction.get_connection().close()
        enqueue(shop, jobs)
        assert shop.sleeper.is_woken()


def test_requeued_job_wakes_an_idle_worker_while_another_producer_is_enqueuing(shop: Shop) -> None:
    shop.enqueue(2)
    assert shop.sleeper.is_woken()
    with closing(App(shop.proxy.url).open_store()) as store, shop.other_producer():
        worker = Worker(store, "other")
        first, second = worker.claim(2)
        shop.proxy.trap(FRONTEND, containing=b"pg_notify")
        worker.release(first)
        assert not_woken(shop.sleeper)

        worker.release(second)
        assert shop.sleeper.is_woken()


def test_single_producer_enqueues_and_wakes_a_worker_in_one_round_trip(shop: Shop) -> None:
    assert traffic_of(shop.proxy, shop.task.enqueue) == (1, 1)
    assert shop.sleeper.is_woken()

    assert traffic_of(shop.proxy, transaction.atomic(shop.task.enqueue)) == (3, 3), "begin, the job and commit"
    assert shop.sleeper.is_woken()


@pytest.mark.slow
def test_worker_is_woken_even_when_the_callers_transaction_has_no_commit_hook(shop: Shop) -> None:
    engine = create_engine(driver_url(shop.url, "psycopg"), poolclass=NullPool)
    with shop.other_producer():
        with psycopg.connect(shop.url) as connection:
            shop.enqueue(2, connection)
        assert shop.sleeper.is_woken()

        with engine.begin() as outer, Session(outer) as session, session.begin():
            shop.enqueue(1, session)
        assert shop.sleeper.is_woken()

        transaction.set_autocommit(False)
        in_django(shop, 1)
        transaction.commit()
        assert shop.sleeper.is_woken()


@pytest.mark.slow
def test_enqueue_takes_an_extra_round_trip_only_while_other_producers_are_active(shop: Shop) -> None:
    with psycopg.connect(shop.url, autocommit=True) as admin:
        ((start,),) = admin.execute("select relet.now_us()")

        def set_clock(at: int) -> None:
            admin.execute(
                f"create or replace function relet.now_us() returns bigint language sql stable as 'select {at}'".encode()
            )

        set_clock(start)
        with shop.other_producer():
            shop.enqueue(1)
        assert traffic_of(shop.proxy, shop.task.enqueue) == (2, 2)

        set_clock(start + SECOND)
        assert traffic_of(shop.proxy, shop.task.enqueue) == (1, 1)
