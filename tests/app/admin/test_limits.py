"""Test declaring and managing keyed limits (`Limit`), with real workers and in the test harness."""

from collections.abc import Iterator
from pathlib import Path
from threading import Event, Lock
from typing import Any

import pytest

from relet import App, Context, Limit, RetryLater
from relet.clock import ManualClock
from relet.errors import DefinitionError, NotFound, UsageError
from relet.testing import relet_test
from tests.support.units import SECOND, as_datetime
from tests.support.waiting import until


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with App(shared_url) as made:
        yield made


class ConcurrencyCounter:
    """A context manager that counts the current, peak and total number of threads inside its block."""

    def __init__(self) -> None:
        self.now, self.most, self.seen = 0, 0, 0
        self._lock = Lock()

    def __enter__(self) -> None:
        with self._lock:
            self.now += 1
            self.seen += 1
            self.most = max(self.most, self.now)

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self.now -= 1


@pytest.mark.slow
def test_per_customer_concurrency_limit_is_shared_by_all_tasks_that_use_it(app: App, tmp_path: Path) -> None:
    stripe = Limit("stripe", concurrency=2, per="{customer_id}")
    inside = {1: ConcurrencyCounter(), 2: ConcurrencyCounter()}
    wait = Event()

    def work(customer_id: int) -> None:
        with inside[customer_id]:
            until(lambda: inside[customer_id].most >= 2)  # The first job stays until a second one joins it.
            wait.wait(0.02)

    @app.task(limits=[stripe], queue="a")
    def charge(customer_id: int) -> None:
        work(customer_id)

    @app.task(limits=[stripe], queue="b")
    def refund(customer_id: int) -> None:
        work(customer_id)

    jobs = [task.enqueue(n % 2 + 1) for n in range(20) for task in (charge, refund)]
    assert app.why(jobs[-1].id)[0].startswith("It waits for limit stripe with key 2")
    assert app.limits["stripe"].status().keys == 2  # A worker deletes idle keys, so they are counted first.
    with app.worker(poll="50ms", slots=16, lock_dir=str(tmp_path / "locks")):
        for job in jobs:
            job.result("45s")
    assert {key: (seen.most, seen.seen) for key, seen in inside.items()} == {1: (2, 20), 2: (2, 20)}
    (info,) = app.limits.list()
    assert (info.name, info.rule, info.passed, info.waiting, info.origin) == ("stripe", "2 at once", 0, 0, "code")


def test_limit_can_be_paused_changed_and_removed_while_workers_run(app: App, tmp_path: Path) -> None:
    @app.task(limits=[Limit("mail", concurrency=3)])
    def send() -> str:
        return "sent"

    mail = app.limits["mail"]
    for method in (mail.pause, mail.resume, mail.forget, mail.status, mail.keys):
        with pytest.raises(NotFound, match="no limit 'mail'"):
            method()
    assert not app.limits.list(), "accessing a limit does not create it"
    with app.worker(poll="50ms", lock_dir=str(tmp_path / "locks")):
        until(lambda: list(app.limits))
        mail.pause(by="ann")
        held = send.enqueue()
        until(lambda: mail.status().waiting == 1)
        assert "paused until it is resumed" in app.why(held.id)[0]
        assert mail.status().paused
        assert mail.resume()
        assert not mail.resume()
        assert held.result("45s") == "sent"

        mail.set(concurrency=None, rate="1000/min", by="ann")
        assert (mail.status().rule, mail.status().changed_by) == ("1000/min", "ann")
        assert send.enqueue().result("45s") == "sent"
        (key,) = mail.keys()
        assert key.used == (1,)
        assert mail.forget()
        assert mail.status().rule == "3 at once"


def test_job_that_pauses_a_per_tenant_limit_pauses_only_its_own_tenant(app: App, tmp_path: Path) -> None:
    tries: list[str] = []

    @app.task(limits=[Limit("api", concurrency=1, per="{tenant}")])
    def ask(ctx: Context, tenant: str) -> str:
        tries.append(tenant)
        if tenant == "busy" and tries.count("busy") == 1:
            ctx.limits["api"].pause(until="3600")
            raise RetryLater(0.01)
        return ctx.limits["api"].key

    with app.worker(poll="50ms", lock_dir=str(tmp_path / "locks")):
        busy, other = ask.enqueue("busy"), ask.enqueue("calm")
        assert other.result("45s") == "calm"
        until(lambda: app.limits["api"].status().waiting == 1)
        assert "with key busy" in app.why(busy.id)[0]
        assert "the limit is paused until" in app.why(busy.id)[0]
        app.limits["api"].resume("busy")
        assert busy.result("45s") == "busy"


@pytest.mark.slow
def test_scheduled_tasks_declared_as_mutually_exclusive_never_run_at_the_same_time(app: App, tmp_path: Path) -> None:
    inside = ConcurrencyCounter()
    runs: list[str] = []

    def routine(name: str, **given: Any) -> None:
        @app.routine(name=name, every="1s", **given)
        def run() -> None:
            with inside:
                runs.append(name)
                Event().wait(0.3)

        run.__qualname__ = name

    @app.routine(name="fetch", every="1s")
    def fetch() -> None:
        with inside:
            runs.append("fetch")
            Event().wait(0.2)

    @app.routine(name="process", every="1s")
    def process() -> None:
        with inside:
            runs.append("process")
            Event().wait(0.2)

    @app.routine(name="clean", every="1s", blocks=["fetch", "process"])
    def clean() -> None:
        with inside:
            assert inside.now == 1
            runs.append("clean")
            Event().wait(0.2)
            assert inside.now == 1

    with app.worker(poll="50ms", slots=8, lock_dir=str(tmp_path / "locks")):
        until(lambda: runs.count("clean") >= 2 and runs.count("fetch") >= 2 and runs.count("process") >= 2)
    assert app.routines["clean"].status().consecutive_failures == 0
    assert app.routines["clean"].status().blocks == ("fetch", "process")


def test_scheduled_tasks_over_the_concurrency_limit_wait_and_then_run_in_priority_order(
    app: App, tmp_path: Path
) -> None:
    inside = ConcurrencyCounter()
    order: list[str] = []
    go = Event()

    def body(name: str) -> None:
        with inside:
            order.append(name)
            go.wait(10)

    @app.routine()
    def first() -> None:
        body("first")

    @app.routine(priority="low")
    def low() -> None:
        body("low")

    @app.routine(priority="high")
    def high() -> None:
        body("high")

    with app.worker(poll="50ms", slots=8, max_concurrent_routines=1, lock_dir=str(tmp_path / "locks")):
        until(app.routines.list)
        app.routines["first"].trigger()
        until(lambda: order == ["first"])
        held = app.routines["low"].trigger()
        app.routines["high"].trigger()
        until(lambda: [info.waiting for info in app.limits.list()] == [2])
        assert app.why(held)[0].startswith("It waits until fewer routines are running (1 ahead of it)")
        go.set()
        until(lambda: len(order) == 3)
    assert order == ["first", "high", "low"]
    assert inside.most == 1


def test_limits_are_enforced_in_test_harness() -> None:
    app = App("sqlite:///:memory:")
    done: list[int] = []

    @app.task(limits=[Limit("slow", rate="2/min")])
    def step(n: int) -> None:
        done.append(n)

    with relet_test(app) as t:
        began = t.clock.now()
        for n in range(4):
            step.enqueue(n)
        t.run_until_idle()
        assert done == [0, 1]
        t.run_until_idle(skip_ahead=True)
        assert done == [0, 1, 2, 3]
        assert t.clock.now() - began >= 60_000_000


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: Limit("a:b"), "with a colon are reserved"),
        (lambda: Limit(""), "it is empty"),
        (lambda: Limit("stripe"), r"has neither a concurrency nor a rate\. Pass concurrency=, rate=, or both"),
        (lambda: Limit("a", rate="often"), "is not a rate"),
        (lambda: Limit("a", concurrency=0), "is not a number of jobs"),
        (lambda: Limit("a", rate="1/s", units=0), "units=0 is not a whole number"),
        (lambda: Limit("a", rate="1/s", units=True), "is not a whole number"),
    ],
)
def test_invalid_limit_is_rejected_on_creation(make: Any, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        make()


def test_task_with_invalid_limits_is_rejected_at_declaration() -> None:
    app = App("sqlite:///:memory:")
    limit = Limit("stripe", concurrency=1)

    @app.task(limits=[limit])
    def good(n: int) -> None: ...

    for wrong, message in (
        ([Limit("x", rate="1/s", per="{nobody}")], "is not a parameter"),
        ([Limit("x", rate="1/s", units="{nobody}")], "is not a parameter"),
        ([limit, limit], "the same limit is listed twice"),
        (["stripe"], "must be a Limit"),
        ([Limit("stripe", concurrency=2)], "must give it the same concurrency and rate"),
    ):
        with pytest.raises(DefinitionError, match=message):

            @app.task(limits=wrong)  # type: ignore[arg-type]  # one of them is wrong
            def bad(n: int) -> None: ...

    @app.task(limits=[Limit("weighty", rate="1/s", units="{n}")])
    def weighty(n: str) -> None: ...

    with pytest.raises(UsageError, match="units='much' is not a whole number"):
        weighty._new_job(bytes(16), ("much",), {})
    assert app._declared_limits.keys() == {"stripe", "weighty"}


def test_setting_limit_with_invalid_name_is_rejected(app: App) -> None:
    for name in ("queue:mail", "block:a|b", "two\nlines", ""):
        with pytest.raises(UsageError):
            app.limits[name].set(concurrency=1)
    assert app.queues["mail"].status().concurrency is None
    app.limits["mail"].set(concurrency=1)
    assert [limit.name for limit in app.limits] == ["mail"]


def test_per_key_limit_that_was_paused_for_a_duration_resumes_when_the_time_is_up(tmp_path: Path) -> None:
    clock = ManualClock(1_700_000_000_000_000)
    with App(f"sqlite:///{tmp_path}/jobs.db", clock=clock) as app:
        mail = app.limits["mail"]
        mail.set(concurrency=1)
        mail.pause("7", until="10s")
        (paused,) = mail.keys()
        assert paused.paused
        assert paused.paused_until == as_datetime(clock.now() + 10 * SECOND)
        clock.advance(11 * SECOND)
        (over,) = mail.keys()
        assert (over.paused, over.paused_until) == (False, None)


def test_running_job_can_list_its_own_concurrency_limits() -> None:
    app = App("sqlite:///:memory:")

    @app.task(limits=[Limit("a", concurrency=1)])
    def run(ctx: Context) -> list[str]:
        with pytest.raises(UsageError, match="has no limit named 'b'"):
            ctx.limits["b"].pause(until=1)
        return [limit.name for limit in ctx.limits]

    with relet_test(app) as t:
        run.enqueue()
        t.run_until_idle()
        assert t.result(run).value == ["a"]


def test_plan_can_be_set_before_any_worker_has_started_and_removed_again(app: App) -> None:
    @app.task(limits=[Limit("crm", concurrency=1, rate="9/min", per="{customer_id}")])
    def sync(customer_id: int) -> None: ...

    crm = app.limits["crm"]
    crm.set(key=7, concurrency=5, rate="600/min")
    crm.set(key=8, concurrency=2)
    crm.set(key=7, concurrency=None)

    keys = crm.keys()
    assert [(key.key, key.plan, key.concurrency, key.rate) for key in keys] == [
        ("7", "600/min", 1, "600/min"),
        ("8", "2 at once", 2, "9/min"),
    ]
    assert (crm.status().rule, crm.status().origin, crm.status().plans) == ("1 at once, 9/min", "code", 2)
    crm.pause(8)
    assert [key.paused for key in crm.keys(after=7)] == [True]
    assert crm.resume(8)
    assert [crm.forget(key=7), crm.forget(key=7)] == [True, False]
    assert crm.status().plans == 1


@pytest.mark.parametrize("key", [None, "", True, 1.5])
def test_plan_with_an_invalid_key_changes_nothing(app: App, key: Any) -> None:
    app.limits["crm"].set(concurrency=1)

    with pytest.raises(UsageError, match="key"):
        app.limits["crm"].set(key=key, concurrency=5)

    assert (app.limits["crm"].status().concurrency, app.limits["crm"].status().plans) == (1, 0)


def test_plan_for_an_unknown_limit_is_refused(app: App) -> None:
    with pytest.raises(NotFound):
        app.limits["cmr"].set(key=7, concurrency=5)


def test_limit_counts_per_customer_only_if_every_task_has_the_customer_as_its_key(app: App) -> None:
    crm, mixed = (Limit(name, concurrency=1, per="{n}") for name in ("crm", "mixed"))
    app.task(name="order", limits=[mixed])(lambda n: None)
    app.task(name="sync", customer="{n}", limits=[crm, mixed])(lambda n: None)
    for name in ("crm", "mixed"):
        app.limits[name].set(key=7, concurrency=5)

    with app._shared_store.use() as store:
        assert store.erase_limit_keys("7") == (1, (), ("mixed",))
