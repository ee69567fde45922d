"""Pin the round trips and statements of each kind of enqueue on PostgreSQL, which do not depend on the machine."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

import asyncpg
import psycopg
import pytest
from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import Session

from relet import App, Limit
from relet.errors import ResultTimeout
from tests.app.test_transactions_postgres import driver_url
from tests.app.work import work_off
from tests.support.proxy import FRONTEND, PostgresProxy

Enqueue = Callable[[int], object]
ONE = (1, 1)
"""One round trip with one statement."""
EVERYDAY = ("plain", "delayed", "unique", "duplicate", "limit with room", "full limit", "rate and concurrency")


@pytest.fixture
def proxy(migrated_pg_url: str) -> Iterator[PostgresProxy]:
    with PostgresProxy(migrated_pg_url) as made:
        yield made


@pytest.fixture
def app(proxy: PostgresProxy) -> Iterator[App]:
    with App(proxy.url) as made:
        made.limits["api"].set(concurrency=1)
        made.limits["mail"].set(rate="99/min")
        yield made


@pytest.fixture
def kinds(app: App) -> dict[str, Enqueue]:
    """Return a function for each kind of enqueue. Each call must get another number."""

    def task(name: str, **options: Any) -> Any:
        def work(n: int) -> None: ...

        return app.task(name=name, **options)(work)

    api = Limit("api", concurrency=1, per="{n}")
    plain = task("plain")
    unique = task("unique", unique="key:{n}")
    limited = task("limited", limits=[api])
    rated = task("rated", limits=[api, Limit("mail", rate="99/min")])
    return {
        "plain": plain.enqueue,
        "delayed": plain.options(delay="1h").enqueue,
        "unique": unique.enqueue,
        "duplicate": lambda _n: unique.enqueue(-1),
        "limit with room": limited.enqueue,
        "full limit": lambda _n: limited.enqueue(-1),
        "rate and concurrency": lambda n: rated.enqueue(100 + n),
        "fair share": task("fair", queue="fair", fair_by="{n}").enqueue,
        "many": lambda _n: app.enqueue_many(plain.call(n) for n in range(50)),
    }


def traffic_of(proxy: PostgresProxy, enqueue: Enqueue) -> tuple[int, int]:
    """Return the round trips and statements of an enqueue, after a first one has prepared the statements."""
    enqueue(1)
    proxy.forget()
    enqueue(2)
    return proxy.traffic()


def traffic_by_kind(proxy: PostgresProxy, kinds: dict[str, Enqueue]) -> dict[str, tuple[int, int]]:
    return {kind: traffic_of(proxy, enqueue) for kind, enqueue in kinds.items()}


def test_enqueue_outside_a_transaction_takes_one_database_round_trip(
    proxy: PostgresProxy, kinds: dict[str, Enqueue]
) -> None:
    assert traffic_by_kind(proxy, kinds) == dict.fromkeys(kinds, ONE)


def test_enqueue_that_depends_on_stored_jobs_takes_the_expected_round_trips(app: App, proxy: PostgresProxy) -> None:
    def work(n: int) -> None: ...

    plain = app.task(name="plain")(work)
    debounced = app.task(name="debounced", unique="same", debounce="1h")(work)
    debounced.enqueue(0)
    kinds = {
        "order": app.task(name="ordered", order="key:{n}")(work).enqueue,
        "debounce": debounced.enqueue,
        "after": plain.options(after=[plain.enqueue(0)]).enqueue,
    }

    found = {kind: traffic_of(proxy, enqueue)[0] for kind, enqueue in kinds.items()}

    assert found == {"order": 7, "debounce": 12, "after": 19}


def test_result_reads_the_whole_job_once(app: App, proxy: PostgresProxy, monkeypatch: pytest.MonkeyPatch) -> None:
    @app.task(name="double")
    def double(n: int) -> int:
        return 2 * n

    first = double.enqueue(1)
    work_off(app)
    first.result()
    job = double.enqueue(2)
    monkeypatch.setattr(type(job), "_with_reason", lambda _job, error: error)
    whole_read = proxy.trap(FRONTEND, containing=b"insight_job")
    with pytest.raises(ResultTimeout, match=r"\(double\) did not finish within 10ms: it is ready"):
        job.result("10ms")
    assert not whole_read.sprung.is_set()

    proxy.restore()
    work_off(app)
    assert traffic_of(proxy, lambda _n: job.result()) == (2, 2)
    assert job.result() == 4


def test_ordinary_enqueue_in_a_psycopg_transaction_takes_one_round_trip(
    app: App, proxy: PostgresProxy, kinds: dict[str, Enqueue]
) -> None:
    with psycopg.connect(proxy.url, prepare_threshold=None) as connection, app.bind(connection):
        assert traffic_by_kind(proxy, kinds) == dict.fromkeys(EVERYDAY, ONE) | {"fair share": (3, 3), "many": (3, 3)}


@pytest.mark.slow
def test_ordinary_enqueue_in_a_sqlalchemy_session_takes_one_round_trip(
    app: App, proxy: PostgresProxy, kinds: dict[str, Enqueue]
) -> None:
    url = driver_url(proxy.url, "psycopg")
    engine = create_engine(url, poolclass=NullPool, connect_args={"prepare_threshold": None})
    with Session(engine) as session, app.bind(session):
        assert traffic_by_kind(proxy, kinds) == dict.fromkeys(EVERYDAY, ONE) | {"fair share": (3, 3), "many": (4, 4)}
        session.rollback()


@pytest.mark.usefixtures("kinds")
def test_enqueue_in_an_asyncpg_transaction_takes_one_round_trip(app: App, proxy: PostgresProxy) -> None:
    with asyncio.Runner() as runner:
        connection = runner.run(asyncpg.connect(proxy.url))
        runner.run(connection.execute("begin"))
        for name in ("plain", "unique", "limited"):
            task = app.tasks[name].options(tx=connection)
            assert traffic_of(proxy, lambda n, task=task: runner.run(task.aenqueue(n))) == ONE
        runner.run(connection.close())


def test_ordinary_enqueue_inside_app_transaction_takes_one_round_trip(
    app: App, proxy: PostgresProxy, kinds: dict[str, Enqueue]
) -> None:
    with app.transaction():
        assert {kind: traffic_of(proxy, kinds[kind]) for kind in EVERYDAY} == dict.fromkeys(EVERYDAY, ONE)


def test_app_transaction_with_one_enqueue_takes_five_round_trips_in_total(
    app: App, proxy: PostgresProxy, kinds: dict[str, Enqueue]
) -> None:
    round_trips, _ = traffic_of(proxy, app.transaction()(kinds["plain"]))

    assert round_trips == 5, "begin, the job, Relet's timeouts, commit, and the reset of the session"
