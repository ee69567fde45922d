"""Test `options(idempotency_key=…)`, with which an enqueue is safe to repeat."""

import sqlite3
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from threading import Barrier
from uuid import uuid4

import psycopg
import pytest

from relet import App, Flow, chain, group
from relet.errors import Refused, UniqueConflict, UsageError
from relet.testing import Harness, relet_test


@pytest.fixture
def ran() -> list[object]:
    return []


@pytest.fixture
def charge(app: App, ran: list[object]):
    @app.task(name="charge")
    def charge(cents: int) -> int:
        ran.append(cents)
        return cents

    return charge


@pytest.fixture
def t(app: App) -> Iterator[Harness]:
    with relet_test(app) as harness:
        yield harness


one_engine = pytest.mark.parametrize("url", ["file"], indirect=True)


def test_repeated_call_returns_the_first_job_and_changes_nothing(app: App, charge):
    first = charge.options(idempotency_key="order {7}").enqueue(100)
    before = first.info()

    again = charge.options(idempotency_key="order {7}", priority="high", delay="1h").enqueue(cents=100)

    assert (first.created, again.created, again.id) == (True, False, first.id)
    assert first.info() == before
    assert len(app.jobs.list()) == 1


@pytest.mark.parametrize("options", [{}, {"delay": "1h"}, {"unique": "{cents}"}, {"order": "account"}])
def test_key_that_is_reused_with_other_arguments_raises_a_conflict(app: App, charge, options):
    keyed = charge.options(idempotency_key="order:7", **options)
    first = keyed.enqueue(500)

    def in_transaction() -> None:
        with app.transaction():
            keyed.enqueue(1200)

    for call in (
        lambda: keyed.enqueue(1200),
        lambda: app.enqueue_many([charge.call(1), keyed.call(1200)]),
        in_transaction,
    ):
        with pytest.raises(UniqueConflict, match="other arguments") as raised:
            call()
        assert raised.value.holder == first.id
    with pytest.raises(UniqueConflict, match="call 1:"):
        app.enqueue_many(charge.options(idempotency_key="new").call(cents) for cents in (1, 2))
    assert [job.id for job in app.jobs.list()] == [first.id]


def test_key_holds_after_the_job_has_ended_and_in_a_closed_queue(app: App, charge):
    first = charge.options(idempotency_key=7).enqueue(100)
    app.jobs.cancel(first.id)
    app.queues["default"].close()

    assert charge.options(idempotency_key="7").enqueue(100) == first
    with pytest.raises(Refused):
        charge.options(idempotency_key=8).enqueue(100)


def test_key_belongs_to_its_task_however_the_task_is_called(app: App, charge):
    key = uuid4()
    first = charge.options(idempotency_key=key).enqueue(100)

    assert app.enqueue_by_name("charge", {"cents": 100}, idempotency_key=str(key)).id == first.id
    assert app.enqueue_by_name("refund", {"cents": 1}, idempotency_key=key).created


def test_first_call_with_a_key_is_kept_in_one_enqueue(app: App, charge):
    old = charge.options(idempotency_key="a").enqueue(1)

    jobs = app.enqueue_many([charge.options(idempotency_key=key).call(1) for key in "abcb"])

    assert [job.created for job in jobs] == [False, True, True, False]
    assert (jobs[0], jobs[3]) == (old, jobs[1])


def test_repeat_returns_the_unique_job_that_took_the_place_of_the_first_call(app: App, charge):
    unique = charge.options(unique="shop")
    holder = unique.enqueue(1)
    assert unique.options(idempotency_key="a").enqueue(2) == holder
    app.jobs.cancel(holder.id)

    assert unique.options(idempotency_key="a", on_conflict="raise").enqueue(2) == holder


def test_repeat_does_not_replace_a_newer_unique_job(charge):
    replacing = charge.options(unique="shop", on_conflict="replace")
    older, newer = (replacing.options(idempotency_key=n).enqueue(n) for n in (1, 2))

    assert replacing.options(idempotency_key=1).enqueue(1) == older
    assert (older.state, newer.state) == ("cancelled", "ready")


def test_key_is_rolled_back_with_its_transaction(app: App, charge):
    keyed = charge.options(idempotency_key="a")
    with suppress(ZeroDivisionError), app.transaction():
        assert keyed.enqueue(1) == keyed.enqueue(1)
        raise ZeroDivisionError

    assert keyed.enqueue(3).created


@pytest.mark.parametrize("url", ["file", "postgres"], indirect=True)
def test_concurrent_callers_create_each_job_once(app: App, url: str):
    start = Barrier(4)

    def call(caller: App) -> list:
        start.wait()
        return [caller.enqueue_by_name("charge", {"cents": n}, idempotency_key=n) for n in range(20)]

    with ExitStack() as apps, ThreadPoolExecutor(4) as threads:
        answers = list(threads.map(call, [apps.enter_context(App(url)) for _ in range(4)]))

    for jobs in zip(*answers, strict=True):
        assert (len({job.id for job in jobs}), sum(job.created for job in jobs)) == (1, 1)
    assert len(app.jobs.list()) == 20


@pytest.mark.parametrize("url", ["postgres"], indirect=True)
def test_call_creates_the_job_if_the_transaction_that_has_its_key_is_rolled_back(url: str, charge):
    keyed = charge.options(idempotency_key="a")
    with psycopg.connect(url) as connection, ThreadPoolExecutor(1) as thread:
        keyed.options(tx=connection).enqueue(1)
        second = thread.submit(keyed.enqueue, 2)
        connection.rollback()

        assert second.result().created


@one_engine
def test_repeated_chain_runs_once_and_a_new_step_gets_the_first_result(t: Harness, charge, ran: list[object]):
    def enqueue(cents: int, last_key: str) -> None:
        first = charge.options(idempotency_key="first").call(cents)
        chain(first, charge.options(idempotency_key=last_key).partial()).enqueue()
        t.run_until_idle()

    enqueue(1, "last")
    enqueue(1, "last")
    assert ran == [1, 1]
    enqueue(1, "other")
    assert ran == [1, 1, 1]


@one_engine
def test_callback_of_a_repeated_batch_waits_for_the_first_jobs(app: App, t: Harness, charge, ran: list[object]):
    charge.options(idempotency_key="a", delay="1h").enqueue(1)
    with app.batch(on_success=charge.call(2)) as batch:
        batch.add(charge.options(idempotency_key="a").call(1))

    t.run_until_idle(skip_ahead=True)

    assert ran == [1, 2]


@one_engine
def test_flows_may_start_a_job_with_a_key_but_not_wait_for_it(app: App, t: Harness, charge, ran: list[object]):
    call = charge.options(idempotency_key="a").call(1)

    @app.task
    def starts(flow: Flow) -> str:
        return str(flow.start(call))

    @app.task(retry=1)
    def waits(flow: Flow) -> None:
        flow.run(call)

    first, second, waiting = starts.enqueue(), starts.enqueue(), waits.enqueue()
    t.run_until_idle()

    assert (ran, first.result()) == ([1], second.result())
    assert "use flow.start" in app.dead.get(waiting.id).error


@one_engine
def test_key_is_refused_where_it_would_drop_work(app: App, charge):
    @app.task
    def total(amounts: list[int]) -> None: ...

    keyed = charge.options(idempotency_key="a")
    with pytest.raises(UsageError, match="only one run"):
        app.schedules.upsert("daily", keyed.call(1), every="1d")
    with pytest.raises(UsageError, match="same idempotency key"):
        chain(group(keyed.call(1), keyed.call(2)), total.partial()).enqueue()


@one_engine
@pytest.mark.parametrize("key", ["", True, 1.5, b"a"])
def test_invalid_key_is_refused(charge, key):
    with pytest.raises(UsageError, match="idempotency_key must be"):
        charge.options(idempotency_key=key)


@one_engine
def test_key_is_not_stored_as_text(charge, tmp_path: Path):
    charge.options(idempotency_key="ann@example.com").enqueue(1)

    with closing(sqlite3.connect(tmp_path / "jobs.db")) as connection:
        assert connection.execute("select count(*) from relet_idempotency_key").fetchone() == (1,)
        assert "ann@" not in "".join(connection.iterdump())
