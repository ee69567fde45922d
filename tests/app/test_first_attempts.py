"""The code that a new user writes first does what it appears to do."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from email.utils import format_datetime
from typing import Any

import httpx
import pytest

from relet import App, Context, Flow, Reject, Retry, RetryLater, chain
from relet.errors import DefinitionError, ResultTimeout, UsageError
from relet.testing import relet_test
from tests.support.units import HOUR, as_datetime


@dataclass
class Cart:
    items: list[int]


def test_call_keeps_the_arguments_that_it_was_given():
    app = App()
    seen: list[Any] = []

    @app.task
    def pack(_previous: None, cart: Cart) -> None:
        seen.append(cart.items)

    @app.task
    def send(message: dict[str, list[int]]) -> None:
        seen.append(message["items"])

    cart = Cart([1])
    steps = chain(send.call(message={"items": cart.items}), pack.partial(cart), pack.call(None, cart))
    cart.items.append(2)
    with relet_test(app) as t:
        steps.enqueue()
        t.run_until_idle()
    assert seen == [[1], [1], [1]]


@pytest.mark.slow
def test_unique_task_enqueues_its_next_page_but_not_itself(app: App):
    created: list[tuple[int, bool]] = []

    @app.task(unique="sync")
    def sync(ctx: Context, page: int = 1) -> str:
        created.append((page, sync.enqueue(page).created))
        with ctx.transaction():
            return str(sync.enqueue(page + 1).id) if page < 3 else ""

    job = sync.enqueue()
    with app.worker():
        while next_id := job.result("60s"):
            job = app.job(next_id, sync)
    assert created == [(1, False), (2, False), (3, False)]


@pytest.mark.parametrize(
    ("options", "header", "waits"),
    [
        ({}, "3600", True),
        ({}, "date", True),
        ({"max_attempts": 2}, "3600", True),
        ({}, "soon", False),
        ({"retry": 2}, "3600", True),
        ({"retry": Retry(retry_after=False)}, "3600", True),
    ],
)
def test_every_policy_honours_retry_after(options: dict[str, Any], header: str, waits: bool):
    app = App()

    @app.task(**options)
    def fetch(ctx: Context) -> None:
        value = format_datetime(as_datetime(app.clock.now() + HOUR), usegmt=True) if header == "date" else header
        if ctx.attempt == 1:
            httpx.Response(429, headers={"Retry-After": value}, request=httpx.Request("GET", "/")).raise_for_status()

    with relet_test(app) as t:
        job = fetch.enqueue()
        t.play("59m")
        assert job.state == ("scheduled" if waits else "succeeded")
        t.play("2m")
        assert job.state == "succeeded"


def test_retry_later_accepts_an_http_date():
    app = App()

    @app.task
    def fetch() -> None:
        raise RetryLater("Wed, 15 Nov 2023 12:00:00 GMT")

    with relet_test(app) as t:
        job = fetch.enqueue()
        t.run_until_idle()
        assert str(job.info().run_at) == "2023-11-15 12:00:00+00:00"


def test_max_attempts_on_the_decorator_also_limits_outages():
    app = App()

    @app.task(max_attempts=4)
    def fetch() -> None:
        raise ConnectionError

    with relet_test(app) as t:
        job = fetch.enqueue()
        t.run_until_idle(skip_ahead=True)
        assert len(job.attempts) == 4
    with pytest.raises(DefinitionError, match="Remove one"):
        app.task(name="other", retry=2, max_attempts=4)(fetch.fn)


@pytest.mark.parametrize("has_parentheses", [False, True])
def test_hook_decorators_work_with_and_without_parentheses(has_parentheses: bool):
    app = App()
    calls: list[str] = []

    def around() -> Iterator[None]:
        calls.append("around")
        yield

    def on_dead(_letter: object) -> None:
        calls.append("dead")

    @app.task
    def fail() -> None:
        raise Reject

    for name in ("around_worker", "around_enqueue", "around_run", "on_dead"):
        decorator = getattr(app, name)() if has_parentheses else getattr(app, name)
        hook = on_dead if name == "on_dead" else around
        assert decorator(hook) is hook
    with relet_test(app) as t:
        fail.enqueue()
        t.run_until_idle()
    assert calls == ["around", "around", "dead"]
    assert len(app._hooks.workers) == 1


@pytest.mark.parametrize("qualname", ["poll", "poller.<locals>.poll"])
def test_routines_declared_in_a_loop_each_run_their_own_function(qualname: str):
    app = App()
    polled: list[str] = []
    for feed in ("news", "prices", "sport"):

        def poll(feed: str = feed) -> None:
            polled.append(feed)

        poll.__qualname__ = qualname
        app.routine(name=f"poll-{feed}", every="5m")(poll)
    with relet_test(app) as t:
        t.play("1m")
    assert sorted(polled) == ["news", "prices", "sport"]


def test_routine_is_found_by_its_function_and_lists_its_due_times(app: App):
    @app.routine(cron="30 9 * * mon")
    def weekly_report() -> None: ...

    routine = app.routines["weekly_report"]
    assert [f"{due:%a %H:%M}" for due in set(routine.upcoming(3))] == ["Mon 09:30"] * 3
    with relet_test(app) as t:
        t.run_until_idle()
        assert routine.upcoming(1) == [routine.status().next_due_at]
        routine.pause()
        routine.trigger()
        assert app.routines["weekly-report"].status().paused
        assert len(routine.history()) == 1


def test_jobs_are_found_by_unique_key_tag_and_short_name(app: App):
    @app.task(name="shop.remind", unique="order:{order}")
    def remind(order: int) -> None: ...

    job = remind.options(tags={"plan": 'the "gold"', "password": "hunter2"}).enqueue(7)
    other = remind.options(tags={"plan": "free"}).enqueue(70)
    filters: list[dict[str, Any]] = [
        {"unique": "order:7", "task": "remind"},
        {"tags": {"plan": 'the "gold"'}},
        {"search": "task:remind unique:order:7"},
        {"search": "tag:plan -tag:plan=free"},
    ]
    for query in filters:
        assert [found.id for found in app.jobs.list(**query)] == [job.id]
    assert app.jobs.list(tags={"password": "hunter2"}) == []
    with pytest.raises(UsageError, match="empty"):
        app.jobs.cancel(task="remind", tags={})
    app.bulk.start("cancel", task="remind", unique="order:7")
    assert (job.state, other.state) == ("cancelled", "ready")


def test_dead_letters_and_flows_can_be_searched():
    app = App()

    @app.task(name="shop.order")
    def order(flow: Flow, customer: str) -> None:
        flow.step(lambda: 1, name="one")
        raise Reject

    with relet_test(app) as t:
        acme, other = order.enqueue("acme"), order.enqueue("other")
        t.run_until_idle()
        assert [flow.id for flow in app.flows.list(task="order", search="acme", limit=1)] == [acme.id]
        assert [letter.id for letter in app.dead.list(task="order", search="acme", limit=1)] == [acme.id]
        assert app.dead.count(search="acme") == app.dead.retry_all(search="acme") == 1
        assert other.state == "dead"


def test_result_timeout_says_that_no_worker_is_running(app: App):
    job = app.enqueue_by_name("greet", {})
    with pytest.raises(ResultTimeout, match="No worker"):
        job.result(0)
    with pytest.raises(ResultTimeout, match="No worker"):
        asyncio.run(job.aresult(0))


@pytest.mark.parametrize(
    ("given", "plain"),
    [
        ("postgresql+psycopg2://db/shop", "postgresql://db/shop"),
        ("postgresql+asyncpg://db/shop?ssl=require", "postgresql://db/shop?sslmode=require"),
        ("sqlite+aiosqlite:///jobs.db", "sqlite:///jobs.db"),
        ("sqlite+stdlib:///jobs.db", "sqlite+stdlib:///jobs.db"),
    ],
)
def test_url_may_name_a_driver_of_sqlalchemy(given: str, plain: str):
    assert App(given).settings.url == plain
