"""Test the mistakes that hold a flow where they happen, and the ways out that their messages name."""

import uuid
from typing import Annotated, Any, Literal
from uuid import uuid5

import pytest

from relet import App, Flow
from relet.errors import FlowHeld, UsageError
from relet.testing import Harness, relet_test
from tests.work.flows.conftest import one_engine


@one_engine
@pytest.mark.parametrize("methods", [("wait_for", "wait_for"), ("first", "wait_for"), ("wait_for", "first")])
def test_second_wait_for_a_received_name_is_held_and_first_gets_the_next_event(app: App, t: Harness, methods):
    code = [methods]

    @app.task
    def instalments(flow: Flow) -> list[int]:
        return [
            flow.wait_for("paid", int, key=n) if method == "wait_for" else flow.first({"paid": int}, key=n)[1]
            for n, method in enumerate(code[-1])
        ]

    job = instalments.enqueue()
    app.emit("paid", 1)
    t.run_until_idle()
    assert "could mean the same event or the next one" in app.dead.get(job.id).error

    code.append(("first", "first"))
    app.dead.retry(job.id)
    app.emit("paid", 2)
    t.run_until_idle()
    assert job.result(0) == [1, 2]


@one_engine
@pytest.mark.parametrize(
    ("hint", "is_refused"),
    [
        *((hint, True) for hint in (str, list[int], int | str, Annotated[str, "address"], Literal["a"])),
        *((hint, False) for hint in (str | None, Any, object, Literal["a"] | None, "default")),
    ],
    ids=str,
)
def test_none_reaches_only_a_parameter_that_allows_it(app: App, t: Harness, hint, is_refused: bool):
    def ship(address) -> None: ...

    ship.__annotations__["address"] = str if hint == "default" else hint
    ship.__defaults__ = (None,) if hint == "default" else ()
    task = app.task(ship)

    @app.task
    def order(flow: Flow) -> None:
        flow.step(task.call(flow.wait_for("address", timeout="1m")))

    job = order.enqueue()
    t.play("1h")
    assert job.state == ("dead" if is_refused else "succeeded")
    assert ("passes None for the parameter 'address'" in (job.info().error or "")) == is_refused


@one_engine
def test_none_cannot_be_emitted(app: App, t: Harness):
    with pytest.raises(UsageError, match="would mistake that for a timeout"):
        app.emit("paid", None)


@one_engine
@pytest.mark.parametrize("rounds", [1, 2])
def test_flows_key_is_refused_and_round_id_has_its_former_value(app: App, t: Harness, rounds: int):
    attribute = ["idempotency_key"]

    @app.task
    def book(flow: Flow, number: int) -> str:
        if number < rounds:
            flow.again(number + 1)
        return flow.step(lambda: str(getattr(flow, attribute[-1])), name="hold")

    job = book.enqueue(1)
    t.run_until_idle()
    assert "use str(flow.round_id)" in app.dead.get(job.id).error
    attribute.append("round_id")
    app.dead.retry(job.id)
    t.run_until_idle()
    assert job.result(0) == str(job.id if rounds == 1 else uuid5(job.id, "round 2"))


def test_mistake_in_the_source_holds_a_new_flow_and_fails_its_test(app: App):
    done = []

    @app.task
    def order(flow: Flow) -> None:
        reference = uuid.uuid4()
        flow.step(lambda: done.append(reference), name="pay", key=reference)

    with relet_test(app) as t:
        job = order.enqueue()
        with pytest.raises(FlowHeld, match=r"before this flow's first step.*uuid\.uuid4"):
            t.run_until_idle()
        assert (job.state, done) == ("dead", [])


@one_engine
def test_mistake_that_a_deploy_brings_holds_no_flow_that_has_begun(app: App, t: Harness):
    def before(flow: Flow) -> None:
        flow.sleep("1h")

    def after(flow: Flow) -> None:
        flow.sleep("1h")
        job_task.call()

    job_task = app.task(name="order")(before)
    job = job_task.enqueue()
    t.run_until_idle()
    del app.tasks["order"]
    app.task(name="order")(after)
    t.play("1d")
    assert job.state == "succeeded"
