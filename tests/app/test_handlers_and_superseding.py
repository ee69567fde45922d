"""Handlers and `on_conflict="supersede"` with real workers, in the caller's transaction, and with encryption."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from threading import Event
from typing import Any

import psycopg
import pytest

from relet import App, Context, Flow, Reject, State
from relet.app.tasks.handlers import HandlerJobs
from tests.support.apps import app_with
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("url", ["stdlib", "postgres"], indirect=True)]

KEY = "k" * 43


@pytest.fixture
def connection(url: str) -> Iterator[Any]:
    is_postgres = url.startswith("postgres")
    with closing(psycopg.connect(url) if is_postgres else sqlite3.connect(url.partition(":///")[2])) as opened:
        yield opened


def test_supersede_is_part_of_the_callers_transaction(app: App, connection: Any):
    @app.task(name="embed", queue="gpu")
    def embed() -> None: ...

    @app.task(name="ingest", unique="one", on_conflict="supersede")
    def ingest(flow: Flow, revision: int) -> None:
        if revision == 1:
            flow.run(embed.call())

    old = ingest.enqueue(1)
    with app.worker(queues=["default"], poll="50ms"):
        (child,) = until(lambda: app.jobs.list(task="embed"))
        ingest.options(tx=connection).enqueue(2)
        connection.rollback()
        assert [job.cancel_asked for job in app.jobs.list()] == [None] * len(app.jobs.list())

        new = ingest.options(tx=connection).enqueue(3)
        connection.commit()
        new.result("30s")

    assert (old.state, app.job(child.id).state) == (State.CANCELLED, State.CANCELLED)


def test_running_job_stops_and_is_handled_before_the_new_one_starts(app: App):
    log: list[str] = []
    started = Event()

    @app.task(name="forget")
    async def forget(revision: int) -> None:
        log.append(f"forgot {revision}")

    @app.task(name="index", unique="one", on_conflict="supersede", on_cancel=forget)
    def index(ctx: Context, revision: int) -> None:
        started.set()
        if revision == 1:
            until(lambda: ctx.is_cancelled)
            ctx.raise_if_cancelled()
        log.append(f"indexed {revision}")

    with app.worker(poll="50ms"):
        index.enqueue(1)
        assert started.wait(30)
        index.enqueue(2).result("30s")

    assert log == ["forgot 1", "indexed 2"]


def test_retry_waits_for_a_running_handler(app: App):
    log: list[str] = []
    started = Event()
    may_end = Event()

    @app.task(name="mark_failed")
    def mark_failed() -> None:
        started.set()
        may_end.wait(30)
        log.append("failed")

    @app.task(name="index", on_failure=mark_failed)
    def index() -> None:
        if not started.is_set():
            raise Reject("no")
        log.append("indexed")

    with app.worker(poll="50ms"):
        job = index.enqueue()
        assert started.wait(30)
        app.dead.retry(job.id)
        until(lambda: job.state is State.WAITING)
        assert "mark_failed" in " ".join(map(str, app.why(job.id)))
        may_end.set()
        job.result("30s")

    assert log == ["failed", "indexed"]


def test_handler_is_encrypted_and_left_to_a_worker_with_the_key(url: str):
    def forget(secret: str) -> str:
        return secret

    def index(secret: str, other: int) -> None: ...

    with app_with(url, keys=KEY, poll="50ms") as app, app_with(url, keys="o" * 43) as stranger:
        for each in (stranger, app):
            task = each.task(name="index", on_cancel=each.task(name="forget")(forget))(index)
        task.enqueue("hunter2", 1).cancel()

        with stranger._shared_store.use() as store:
            assert store.consume_end_notices(HandlerJobs(stranger.tasks, stranger.ids), 10).consumed == 0
        with app.worker():
            (handler,) = until(lambda: app.jobs.list(task="forget"))
            assert app.job(handler.id).result("30s") == "hunter2"
        with stranger._shared_store.use() as store:
            assert "hunter2" not in store.insights.job(handler.id.bytes).args
