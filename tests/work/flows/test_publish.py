"""A flow publishes values by name, which `job.read` returns. A replay never moves one backwards."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel

from relet import App, AsyncFlow, Cancel, Flow, Reject
from relet.errors import JobCancelled, JobFailed, NotFound, PayloadError, ResultTimeout, UsageError
from relet.testing import Harness
from tests.support.flow_check import check_flows
from tests.support.waiting import WAIT_SECONDS
from tests.work.flows.conftest import one_engine
from tests.work.flows.queries import steps


@dataclass
class Cart:
    items: list[str]
    total: Decimal


class Receipt(BaseModel):
    paid_at: datetime


def published(job) -> dict:
    return {each.name: each.value for each in job.values}


def test_value_is_readable_while_the_flow_waits_and_after_its_end(app: App, t: Harness):
    receipt = Receipt(paid_at=datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Oslo")))

    @app.task
    def shop(flow: Flow) -> None:
        cart = Cart(["tea"], Decimal("2.50"))
        flow.publish("cart", cart)
        cart.items.append("changed after the publish")
        flow.sleep("1h")
        flow.publish("receipt", receipt)

    job = shop.enqueue()
    assert job.read("cart", Cart) is None
    t.run_until_idle()
    assert job.read("cart", Cart) == Cart(["tea"], Decimal("2.50"))
    assert job.read("cart") == {"items": ["tea"], "total": "2.50"}
    assert job.read("receipt", Receipt) is None
    t.play("2h")
    assert job.read("receipt", Receipt, wait=0) == receipt
    assert job.read("receipt", Receipt).paid_at.tzinfo == ZoneInfo("Europe/Oslo")
    assert list(steps(app, job)) == ["sleep"]


def declare_cart(app: App, kind: str, seen: list):
    """Declare a cart for three messages. Each of its steps notes what a reader sees at that moment."""

    def reserve(job_id) -> None:
        seen.append(published(app.job(job_id)))

    def answer(flow, items: list[str], item: str) -> None:
        items.append(item)
        flow.publish(f"answer:{item}", len(items))
        flow.publish("items", items)

    def plain(flow: Flow) -> None:
        items = []
        for item in "abc":
            flow.wait_for(item, bool)
            flow.step(lambda: reserve(flow.job_id), name="reserve", key=item)
            answer(flow, items, item)

    async def branches(flow: AsyncFlow) -> None:
        async def add(item: str) -> None:
            await flow.wait_for(item, bool)
            await flow.step(lambda: reserve(flow.job_id), name="reserve", key=item)
            answer(flow, items, item)

        items = []
        await asyncio.gather(*map(add, "abc"))

    def rounds(flow: Flow, items: list[str] = []) -> None:  # noqa: B006  Relet decodes a new list for each run
        item = "abc"[len(items)]
        flow.wait_for(item, bool)
        flow.step(lambda: reserve(flow.job_id), name="reserve")
        answer(flow, items := list(items), item)
        if len(items) < 3:
            flow.again(items)

    return app.task(name="cart")({"plain": plain, "branches": branches, "rounds": rounds}[kind])


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plain", "branches", "rounds"])
def test_no_crash_loses_or_repeats_an_answer_or_shrinks_the_cart(app: App, t: Harness, kind: str):
    seen = []

    def check(job) -> None:
        views = [*seen, published(job)]
        for view in views:
            answers = {f"answer:{item}": n for n, item in enumerate(view.get("items", []), 1)}
            assert {name: value for name, value in view.items() if name != "items"} == answers
        sizes = [len(view.get("items", [])) for view in views]
        assert sizes == sorted(sizes)
        assert job.state == "cancelled" or sorted(job.read("items")) == ["a", "b", "c"]

    cart = declare_cart(app, kind, seen)
    assert t.crash_everywhere(cart, events=dict.fromkeys("abc", True), reset=seen.clear, check=check) > 30


def test_values_are_visible_before_the_next_step(app: App, t: Harness):
    seen = []
    job = declare_cart(app, "plain", seen).enqueue()
    for item in "abc":
        app.emit(item)
    t.run_until_idle()
    assert [view.get("items") for view in seen] == [None, ["a"], ["a", "b"]]
    assert job.read("answer:c", int) == 3


def test_replay_writes_no_value_again(app: App, t: Harness):
    job = declare_cart(app, "plain", []).enqueue()
    app.emit("a")
    t.run_until_idle()
    before = job.values
    t.advance("1m")
    app.emit("b")
    t.run_until_idle()
    assert [each for each in job.values if each.name == "answer:a"] == before[:1]


@pytest.mark.parametrize("inserted", [[0], [1], [0, 1]], ids=["before", "after", "on both sides"])
def test_steps_that_a_deploy_inserts_do_not_bring_back_an_old_value(app: App, t: Harness, inserted: list[int]):
    new_steps, seen = [], []

    @app.task
    def order(flow: Flow) -> None:
        def insert(place: int) -> None:
            if place in new_steps:
                flow.step(lambda: seen.append(job.read("status")), name="new", key=place)

        insert(0)
        flow.publish("status", "new")
        insert(1)
        flow.now()
        flow.publish("status", "paid")
        flow.sleep("1h")
        flow.publish("status", "shipped")
        flow.step(lambda: seen.append(job.read("status")), name="last")

    job = order.enqueue()
    t.run_until_idle()
    new_steps += inserted
    t.play("2h")
    assert seen == [*["paid"] * len(inserted), "shipped"]


def test_value_after_the_deleted_wait_of_a_race_is_replaced(app: App, t: Harness):
    @app.task
    def order(flow: Flow) -> None:
        flow.first({"a paid": bool, "b cancelled": bool, "c expired": bool})
        flow.publish("status", statuses.pop(0))
        flow.step(int)

    statuses = ["first", "second"]
    job = order.enqueue()
    app.emit("a paid")
    t.crash(order, at="int")
    assert job.read("status") == "first"
    t.run_until_idle()
    assert job.read("status") == "second"


@pytest.mark.parametrize("is_async", [False, True])
def test_finally_block_publishes_at_the_end_but_not_at_a_suspension(app: App, t: Harness, is_async: bool):
    def plain(flow: Flow) -> None:
        try:
            flow.publish("status", "open")
            flow.sleep("1h")
        finally:
            flow.publish("status", "closed")

    async def awaited(flow: AsyncFlow) -> None:
        try:
            flow.publish("status", "open")
            await flow.sleep("1h")
        finally:
            flow.publish("status", "closed")

    job = app.task(awaited if is_async else plain).enqueue()
    t.run_until_idle()
    assert job.read("status") == "open"
    t.play("2h")
    assert job.read("status") == "closed"


def test_error_handler_publishes_only_at_a_final_error_and_a_retry_replaces_its_value(app: App, t: Harness):
    errors = [OSError(), Reject("no stock")]

    @app.task
    def order(flow: Flow) -> None:
        flow.publish("status", "working")
        flow.step(int)
        try:
            if errors:
                raise errors.pop(0)
        except Exception:
            flow.publish("status", "failed")
            raise
        flow.sleep("1d")

    job = order.enqueue()
    t.run_until_idle()
    assert job.read("status") == "working"
    t.play("1m")
    assert (job.state, job.read("status")) == ("dead", "failed")
    job.retry()
    t.run_until_idle()
    assert job.read("status") == "working"


def test_retry_from_a_step_deletes_later_values(app: App, t: Harness):
    @app.task
    def nothing(result: None = None) -> None: ...

    @app.task
    def order(flow: Flow) -> None:
        flow.publish("early", 1)
        flow.step(nothing.call(), name="pay", undo=nothing)
        flow.step(int, name="ship")
        flow.publish("late", 2)
        flow.wait_for("fail", bool)
        raise Reject("returned")

    job = order.enqueue()
    t.run_until_idle()
    app.dead.retry_from(job.id, "ship")
    assert published(job) == {"early": 1}
    t.run_until_idle()
    app.emit("fail")
    t.run_until_idle()
    assert (job.state, published(job)) == ("dead", {"early": 1, "late": 2})


def test_retry_from_a_step_keeps_the_values_of_earlier_rounds(app: App, t: Harness):
    @app.task
    def daily(flow: Flow, day: int) -> None:
        flow.step(int, name="count")
        flow.publish(f"day {day}", day)
        flow.sleep("1h")
        flow.again(day + 1)

    job = daily.enqueue(1)
    t.play("90m")
    assert published(job) == {"day 1": 1, "day 2": 2}
    app.dead.retry_from(job.id, "count")
    assert published(job) == {"day 1": 1}


def test_value_of_an_earlier_round_stays_for_the_retention(app: App, t: Harness):
    @app.task
    def daily(flow: Flow, day: int) -> None:
        flow.publish(f"day {day}", day)
        flow.publish("today", day)
        flow.sleep(app.settings.keep_finished_us / 2_500_000)
        flow.again(day + 1)

    job = daily.enqueue(1)
    for _ in range(5):
        t.run_until_idle()
        t.advance(app.settings.keep_finished_us / 2_500_000)
    assert published(job) == {"day 3": 3, "day 4": 4, "day 5": 5, "today": 5}


@one_engine
@pytest.mark.parametrize(
    ("ending", "error"), [(None, NotFound), (Reject("no"), JobFailed), (Cancel("no"), JobCancelled)], ids=repr
)
def test_waiting_read_ends_with_the_flow(app: App, t: Harness, ending, error):
    @app.task
    def order(flow: Flow) -> None:
        flow.publish("status", None)
        if ending:
            raise ending

    job = order.enqueue()
    with pytest.raises(ResultTimeout, match=r"did not publish 'url' within .* not stopped"):
        job.read("url", str, wait=0)
    t.run_until_idle()
    with pytest.raises(error):
        job.read("url", str, wait="1h")
    assert (job.read("url", str), job.read("status", wait="1h")) == (None, None)


@pytest.mark.slow
def test_waiting_readers_are_woken_by_their_own_values(shared_url: str, monkeypatch):
    monkeypatch.setattr("relet.app.handles.REREAD_INTERVAL_US", 10**9)
    with App(shared_url) as app, ThreadPoolExecutor(3) as readers:

        @app.task
        def echo(flow: Flow) -> None:
            for _, word in flow.each("word", str):
                flow.publish(word, word.upper())

        job = echo.enqueue()
        plain = readers.submit(job.read, "a", str, wait="10m")
        awaited = readers.submit(asyncio.run, job.aread("b", str, wait="10m"))
        unanswered = readers.submit(job.read, "c", str, wait="10m")
        with app.worker():
            app.emit("word", "a")
            assert plain.result(WAIT_SECONDS) == "A"
            app.emit("word", "b")
            assert awaited.result(WAIT_SECONDS) == "B"
            job.cancel()
            assert isinstance(unanswered.exception(WAIT_SECONDS), JobCancelled)


@one_engine
@pytest.mark.parametrize(
    ("publish", "message"),
    [
        (lambda flow: flow.publish("cart", object()), "the published value 'cart'"),
        (lambda flow: flow.publish("cart", "x" * 2_000_000), "is the limit"),
        (lambda flow: flow.publish("", 1), "non-empty string"),
        (lambda flow: flow.step(lambda: flow.publish("a", 1), name="s", retry=1), "inside a step"),
        (lambda flow: [flow.publish(str(n), n) for n in range(10_001)], "10,000 names"),
    ],
    ids=["object", "size", "name", "step", "many"],
)
def test_invalid_publish_fails_the_flow(app: App, t: Harness, publish, message: str):
    @app.task(retry=1)
    def order(flow: Flow) -> None:
        publish(flow)

    job = order.enqueue()
    t.run_until_idle()
    assert job.state == "dead"
    assert message in job.info().error
    assert job.values == []


@one_engine
def test_invalid_read_names_its_cause(app: App, t: Harness):
    job = declare_cart(app, "plain", []).enqueue()
    with pytest.raises(UsageError, match=r"not a type. Write job.read\('items', str, wait="):
        job.read("items", "10s")
    with pytest.raises(UsageError, match="wait"):
        job.read("items", wait="soon")
    app.emit("a")
    t.run_until_idle()
    with pytest.raises(PayloadError, match="the published value 'items'"):
        job.read("items", int)


@one_engine
def test_check_of_flows_publishes_nothing(app: App, t: Harness):
    words = ["old"]

    @app.task
    def order(flow: Flow) -> None:
        flow.publish("word", words[-1])
        flow.sleep("1h")

    job = order.enqueue()
    t.run_until_idle()
    words.append("new")
    assert len(check_flows(app)) == 1
    assert job.read("word") == "old"
