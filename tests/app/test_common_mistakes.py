"""Known traps warn, and what people naturally pass works or is refused by name."""

import asyncio
from contextlib import nullcontext
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import URL, make_url

from relet import App, Context, Flow, Limit, Reject, Routine, Snooze
from relet.errors import PayloadError, Refused, ResultTimeout, UsageError
from relet.testing import relet_test
from tests.store.beds import Bed
from tests.work.flows.conftest import BedHarness, bed, flows_postgres, postgres_in_ci

__all__ = ["bed", "flows_postgres"]


@pytest.fixture
def app() -> App:
    return App("sqlite:///:memory:")


@pytest.mark.parametrize(
    ("options", "is_refused"),
    [
        ({}, True),
        ({"overlap": "queue"}, True),
        ({"limits": [Limit("two", concurrency=2)]}, True),
        ({"limits": [Limit("one", concurrency=1)]}, False),
        ({"overlap": "allow"}, False),
        ({"queue": "serial"}, False),
    ],
)
def test_call_of_a_routine_with_its_own_arguments_is_refused_if_it_can_overlap(
    app: App, options: Any, is_refused: bool
):
    app.queue("serial", concurrency=1)
    bill = app.routine(name="bill", every="1d", **options)(lambda month=1: None)
    calls = [lambda: bill.enqueue(2), bill.options(delay="1h").enqueue, lambda: app.enqueue_many([bill.call()] * 2)]
    with relet_test(app):
        for call in calls:
            with pytest.raises(UsageError, match=r"\['bill'\].trigger") if is_refused else nullcontext():
                call()
        assert len(app.jobs.list()) == (0 if is_refused else 4)


@pytest.mark.parametrize("own_queue", ["default", "serial"])
def test_call_of_a_routine_in_another_serial_queue_is_refused(app: App, own_queue: str) -> None:
    """The limit of that queue does not count the scheduled runs."""
    for name in ("serial", "urgent"):
        app.queue(name, concurrency=1)
    bill = app.routine(name="bill", every="1d", queue=own_queue)(lambda: None)
    with relet_test(app):
        with pytest.raises(UsageError, match="must not overlap"):
            bill.options(queue="urgent").enqueue()
        assert app.jobs.list() == []


@pytest.mark.parametrize("is_async", [False, True])
def test_enqueue_of_a_routine_obeys_overlap(app: App, is_async: bool) -> None:
    bill = app.routine(name="bill", every="1d")(lambda: "billed")
    with relet_test(app) as t:
        job = asyncio.run(bill.aenqueue()) if is_async else bill.enqueue()
        assert t.fire() == []
        with pytest.raises(Refused, match="its last run has not finished"):
            bill.enqueue()
        assert (t.run_until_idle(), job.result()) == (1, "billed")


@pytest.mark.parametrize(("rerun", "step", "is_dropped"), [(False, 0, True), (True, 0, False), (False, 1, False)])
def test_dropped_call_of_a_job_to_itself_warns_once(
    app: App, caplog: pytest.LogCaptureFixture, rerun: bool, step: int, is_dropped: bool
) -> None:
    @app.task(name="poll", unique="feed:{feed}", rerun=rerun)
    def poll(feed: int, page: int) -> None:
        poll.options(delay="1m").enqueue(feed, page + step)

    with relet_test(app) as t:
        app.enqueue_many([poll.call(1, 0), poll.call(2, 0)])
        assert t.play("1m") == (2 if is_dropped else 4)
    assert caplog.text.count("rerun=True") == is_dropped


def test_sqlalchemy_url_keeps_its_path_password_and_options(tmp_path: Path) -> None:
    path = tmp_path / "my jobs.db"
    with App(URL.create("sqlite+aiosqlite", database=str(path))):
        assert path.exists()
    app = App(URL.create("postgresql+psycopg", "ann", "p@ss w+", "db", database="shop", query={"options": "-c a=b"}))
    assert app.url == "postgresql://ann:p%40ss%20w+@db/shop?options=-c%20a%3Db"
    assert app.settings.override({"url": make_url("sqlite://")}).url == "sqlite:///:memory:"
    with pytest.raises(UsageError, match=r"of type \w+Path"):
        App(path).open()


def test_routine_may_have_variable_arguments(app: App) -> None:
    @app.routine(every="1h")
    def plain(*args: Any, **kwargs: Any) -> None:
        assert (args, kwargs) == ((), {})

    @app.routine
    class Sweep(Routine):
        every = "1h"

        def __init__(self, *args: Any) -> None: ...

        def run(self, ctx: Context, *args: Any, **kwargs: Any) -> None: ...

    with relet_test(app, errors="raise") as t:
        assert t.play("1m") == 2


def test_snooze_waits_until_an_http_date(app: App) -> None:
    verdicts = [None, Snooze("Fri, 25 Jan 2030 01:00:00 GMT")]
    task = app.task(name="call")(lambda: verdicts.pop(-1))
    with relet_test(app, now=datetime(2030, 1, 25, tzinfo=UTC)) as t:
        task.enqueue()
        assert (t.play("59m"), t.play("1m"), t.result(task).failed) == (1, 1, 0)


def test_snooze_until_a_past_date_does_not_loop(app: App) -> None:
    task = app.task(name="call")(lambda: Snooze("Sat, 25 Jan 2020 01:00:00 GMT"))
    with relet_test(app) as t:
        task.enqueue()
        assert t.run_until_idle() == 1


@postgres_in_ci
def test_search_takes_times_and_flags(app: App, bed: Bed) -> None:
    @app.task(name="order")
    def order(flow: Flow, name: str) -> None:
        flow.step(lambda: 1, name="check")
        raise Reject

    with BedHarness(app, bed) as t:
        old = order.enqueue("acme")
        t.play("3h")
        new = order.enqueue("acme")
        t.run_until_idle()
        for listing in (app.jobs, app.dead, app.flows):
            assert [job.id for job in listing.list(search="since:2h")] == [new.id]
            assert [job.id for job in listing.list(search="acme until:2 hours ago failed:true")] == [old.id]
            assert listing.list(search="pending:true") == []
            for search in ("since:1h since:2h", "-since:1h", "since:lately", "failed:perhaps"):
                with pytest.raises(UsageError, match=r"since|failed"):
                    listing.list(search=search)
        with pytest.raises(UsageError, match="another as a filter"):
            app.jobs.list(search="since:2h", since="4h")
        app.dead.resolve_all(search="since:2h")
        assert [job.id for job in app.dead.list(search="resolved:true")] == [new.id]


def test_burst_is_refused_with_its_command(app: App) -> None:
    with pytest.raises(UsageError, match="relet worker --burst"):
        app.worker(burst=True)
    app.worker(burst=False)


def test_missing_worker_names_the_store(tmp_path: Path) -> None:
    with App(f"sqlite:///{tmp_path}/jobs.db") as app:
        sentence = f"No worker is running on {app.url}"
        with pytest.raises(ResultTimeout) as raised:
            app.enqueue_by_name("mail", {}).result(0.01)
        assert sentence in str(raised.value)
        assert sentence in " ".join(app.schedules.upsert_by_name("daily", "mail", {}, every="1d").why())


def test_large_value_names_the_setting(app: App) -> None:
    with pytest.raises(PayloadError, match="max_payload"):
        app.enqueue_by_name("mail", {"text": "x" * 300_000})


def test_first_guesses_get_errors_that_say_what_to_write(app: App) -> None:
    mail = app.task(name="mail")(lambda: None)
    with relet_test(app) as t:
        with pytest.raises(AttributeError, match=r"write app\.emit\(name, value\)"):
            mail.enqueue().signal("approved")
        with pytest.raises(AttributeError, match=r"write t\.run_until_idle\(\)"):
            t.drain()
        with pytest.raises(UsageError, match=r"Write limits=\[Limit"):
            app.task(name="limited", limits=Limit("api", concurrency=1))(lambda: None)
        for call in (mail.options, app.jobs.list):
            with pytest.raises(UsageError, match=r'tags=\{"plan": "pro"\}'):
                call(tags=["a"])
        assert mail.options(tags=[]).enqueue().info().tags == {}
