"""Test which failures undo a flow, and which are defects that hold its undo."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from relet import App, AsyncFlow, Cancel, Flow, JobFailed, Reject, Retry, StepFailed
from relet.errors import Refused, UsageError
from relet.testing import Harness
from tests.work.flows.conftest import one_engine, postgres_in_ci
from tests.work.flows.queries import undo_dead

DEFECTS = (NameError, AttributeError, TypeError, ModuleNotFoundError, SyntaxError, UsageError)
DECISIONS = (KeyError, ValueError, Reject)
PLACES = ("step", "child job", "step of a child flow", "grandchild")


class Orders:
    """A flow that pays, and then ships in one of several places. A child flow pays once more."""

    def __init__(self, app: App) -> None:
        self.refunded: list[str] = []
        self.ship: Callable[[], Any] = lambda: None

        @app.task(name="pay")
        def pay(who: str) -> str:
            return who

        @app.task(name="refund")
        def refund(who: str) -> None:
            self.refunded.append(who)

        @app.task(name="ship", retry=1)
        def ship() -> Any:
            return self.ship()

        @app.task(name="child", retry=1)
        def child(flow: Flow, place: str) -> None:
            flow.step(pay.call("child"), undo=refund)
            (flow.run if place == "grandchild" else flow.step)(ship.call())

        @app.task(name="order", retry=1)
        def order(flow: Flow, place: str, catches: bool = False) -> None:
            flow.step(pay.call("parent"), undo=refund)
            with suppress(*((StepFailed, JobFailed) if catches else ())):
                if place == "step":
                    flow.step(ship.call())
                else:
                    flow.run(ship.call() if place == "child job" else child.call(place))

        self.order, self.child, self.pay, self.refund = order, child, pay, refund

    def fail_with(self, error: BaseException) -> None:
        def ship() -> None:
            raise error

        self.refunded.clear()
        self.ship = ship


@pytest.fixture
def orders(app: App) -> Orders:
    return Orders(app)


@pytest.mark.slow
@postgres_in_ci
@pytest.mark.parametrize("catches", [False, True], ids=["uncaught", "caught"])
@pytest.mark.parametrize("place", PLACES)
def test_failed_flow_is_undone_unless_a_bug_caused_the_failure(t: Harness, orders: Orders, place: str, catches: bool):
    for kind in (*DEFECTS, *DECISIONS):
        orders.fail_with(kind("no parcel"))
        job = orders.order.enqueue(place, catches)
        t.run_until_idle()
        undone = ["child"] * (place in PLACES[2:]) + ["parent"] * (not catches)
        expected = ("succeeded" if catches else "dead", [] if kind in DEFECTS else undone)
        assert (job.state, sorted(orders.refunded)) == expected, kind


@postgres_in_ci
@pytest.mark.parametrize("place", PLACES)
def test_flow_stopped_by_a_bug_finishes_after_a_fix_and_a_retry(app: App, t: Harness, orders: Orders, place: str):
    orders.fail_with(NameError())
    job = orders.order.enqueue(place)
    t.run_until_idle()
    orders.ship = lambda: None
    app.dead.retry(job.id)
    t.run_until_idle()
    assert (job.state, orders.refunded) == ("succeeded", [])


def test_manually_undoing_a_flow_also_undoes_its_dead_child_flows(app: App, t: Harness, orders: Orders):
    @app.task
    def top(flow: Flow) -> None:
        flow.run(orders.order.call("grandchild"))

    orders.fail_with(NameError())
    job = top.enqueue()
    t.run_until_idle()
    with pytest.raises(Refused, match="not undone"):
        app.dead.delete(job.id)
    undo_dead(app, job)
    t.run_until_idle()
    assert sorted(orders.refunded) == ["child", "parent"]


@one_engine
@pytest.mark.parametrize("verdict", [Reject, Cancel])
def test_failed_child_flow_is_undone_when_its_parent_rejects_or_cancels_itself(
    app: App, t: Harness, orders: Orders, verdict: type[Exception]
):
    @app.task
    def gives_up(flow: Flow) -> None:
        try:
            flow.run(orders.child.call("step"))
        except JobFailed as error:
            raise verdict(f"defect: {error.defect}") from error

    orders.fail_with(NameError())
    gives_up.enqueue()
    t.run_until_idle()
    assert orders.refunded == ["child"]
    assert "defect: True" in t.result(gives_up).error


@one_engine
@pytest.mark.parametrize("place", PLACES)
def test_unserializable_step_result_fails_the_flow_without_undoing_its_steps(t: Harness, orders: Orders, place: str):
    orders.ship = object
    job = orders.order.enqueue(place)
    t.run_until_idle()
    assert (job.state, orders.refunded) == ("dead", [])


@one_engine
@pytest.mark.parametrize("method", ["step", "run"])
def test_exception_declared_as_non_retryable_causes_the_flow_to_be_undone(
    app: App, t: Harness, orders: Orders, method: str
):
    """Without `give_up_on`, a TypeError would count as a bug and the flow would not be undone."""

    @app.task(retry=Retry(give_up_on=(TypeError,)))
    def validate() -> None:
        raise TypeError

    @app.task
    def order(flow: Flow) -> None:
        flow.step(orders.pay.call("parent"), undo=orders.refund)
        getattr(flow, method)(validate.call())

    order.enqueue()
    t.run_until_idle()
    assert orders.refunded == ["parent"]


@one_engine
def test_flow_is_not_undone_if_its_exception_group_contains_a_programming_error(app: App, t: Harness, orders: Orders):
    async def declined() -> None:
        raise ValueError

    async def broken() -> None:
        raise NameError

    @app.task
    async def order(flow: AsyncFlow) -> None:
        await flow.step(orders.pay.call("parent"), undo=orders.refund)
        errors = await asyncio.gather(flow.step(declined, retry=1), flow.step(broken, retry=1), return_exceptions=True)
        raise ExceptionGroup("both failed", [error for error in errors if isinstance(error, StepFailed)])

    job = order.enqueue()
    t.run_until_idle()
    assert (job.state, orders.refunded) == ("dead", [])


@one_engine
def test_bug_in_one_of_several_parallel_child_jobs_prevents_automatic_undo(app: App, t: Harness, orders: Orders):
    @app.task(retry=1)
    def ship(n: int) -> None:
        raise (ValueError, NameError)[n]

    @app.task
    def order(flow: Flow) -> None:
        flow.step(orders.pay.call("parent"), undo=orders.refund)
        flow.run_all({n: ship.call(n) for n in range(2)})

    job = order.enqueue()
    t.run_until_idle()
    assert (job.state, orders.refunded) == ("dead", [])


@one_engine
def test_explanation_of_a_failed_flow_lists_its_unfinished_child_jobs(app: App, t: Harness, orders: Orders):
    @app.task(deadline="1m")
    def sale(flow: Flow) -> None:
        flow.run(orders.pay.options(delay="1h").call("late"))

    job = sale.enqueue()
    t.play("2m")
    assert "These child jobs were not cancelled, and go on: pay." in " ".join(app.why(job.id))
