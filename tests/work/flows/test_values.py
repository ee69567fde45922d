"""A value reaches a task or a flow with its meaning, or is refused: dictionary keys and pydantic's constraints."""

from dataclasses import dataclass
from typing import Annotated, Any

import pytest
from pydantic import Base64Bytes, Field, PositiveInt, StringConstraints

from relet import App, Flow
from relet.errors import PayloadError
from relet.testing import Harness
from tests.store.beds import Bed
from tests.work.flows.conftest import one_engine


@dataclass
class Line:
    count: PositiveInt


@dataclass
class Offer:
    discounts: Any


def declare(app: App, hint: Any, received: list[Any]):
    def take(value) -> None:
        received.append(value)

    take.__annotations__["value"] = hint
    return app.task(take, name="take")


@one_engine
@pytest.mark.parametrize(
    ("hint", "valid", "invalid"),
    [
        (PositiveInt, 5, -500),
        (Annotated[int, Field(le=100)] | None, None, 900),
        (dict[str, list[PositiveInt]], {"a": [1]}, {"a": [1, 0]}),
        (Annotated[str, StringConstraints(pattern="^[A-Z]{3}$")], "EUR", "euro"),
        (Annotated[bytes, Field(max_length=2)], b"\xff\x00", b"abc"),
        (list[Line], [Line(1)], [Line(0)]),
    ],
)
def test_argument_that_breaks_a_constraint_is_refused(app: App, t: Harness, hint, valid, invalid):
    received: list[Any] = []
    take = declare(app, hint, received)
    with pytest.raises(PayloadError, match=r"at value.*: .* should "):
        take.enqueue(invalid)
    take.enqueue(valid)
    t.run_until_idle()
    assert received == [valid]


@one_engine
def test_mark_that_only_converts_input_refuses_nothing(app: App, t: Harness):
    received: list[Any] = []
    declare(app, Base64Bytes, received).enqueue(b"hello")
    t.run_until_idle()
    assert received == [b"hello"]


def test_stored_job_runs_only_if_it_meets_the_constraint(app: App, t: Harness):
    """A constraint does not change the stored form, so jobs from a sender without it keep their meaning."""
    valid, invalid = (app.enqueue_by_name("take", {"value": value}) for value in (b"\xff", b"abc"))
    received: list[Any] = []
    declare(app, Annotated[bytes, Field(max_length=2)], received)
    t.run_until_idle()
    assert (valid.state, invalid.state, received) == ("succeeded", "dead", [b"\xff"])


@one_engine
def test_constraints_apply_to_the_arguments_and_results_of_steps(app: App, t: Harness):
    received: list[Any] = []
    take = declare(app, PositiveInt, received)

    @app.task
    def balance() -> PositiveInt:
        return -1

    @app.task
    def refund(flow: Flow, from_step: bool) -> None:
        flow.step(take.call(flow.step(balance.call()) if from_step else -500))

    jobs = [refund.enqueue(True), refund.enqueue(False)]
    t.run_until_idle()
    assert received == []
    assert ["should be greater than 0" in job.info().error for job in jobs] == [True, True]


@one_engine
@pytest.mark.parametrize("value", [{7: 250}, {None: 1}, [{"by_day": ({1.5: 2},)}]])
def test_argument_whose_keys_would_become_text_is_refused(app: App, t: Harness, value):
    take = declare(app, Any, [])
    with pytest.raises(PayloadError, match="would arrive as text; use text as keys, or a type hint"):
        take.enqueue(value)
    with pytest.raises(PayloadError):
        app.enqueue_by_name("take", {"value": value})
    assert app.jobs.list() == []


@pytest.mark.parametrize(
    ("hint", "value"),
    [(Any, {7: 250}), (dict, {7: 250}), (dict[str, Any], {"a": [{7: 250}]}), (Offer, Offer({7: 250}))],
)
@pytest.mark.parametrize("as_child", [False, True])
def test_result_whose_keys_would_become_text_stops_its_flow(app: App, t: Harness, hint, value, as_child: bool):
    def discounts():
        return value

    discounts.__annotations__["return"] = hint
    task = app.task(discounts)

    @app.task
    def checkout(flow: Flow) -> None:
        (flow.run if as_child else flow.step)(task.call())

    job = checkout.enqueue()
    t.run_until_idle()
    assert job.state == "dead"
    assert "its key 7 would arrive as text" in job.info().error


@one_engine
def test_hinted_keys_and_the_result_of_a_plain_job_are_accepted(app: App, t: Harness):
    @app.task
    def discounts() -> dict[int, int]:
        return {7: 250}

    @app.task
    def checkout(flow: Flow):
        return {8: flow.step(discounts.call())[7], 9: flow.run(discounts.call(), name="again")[7]}

    job = checkout.enqueue()
    t.run_until_idle()
    assert job.result() == {"8": 250, "9": 250}


def test_flow_of_0_9_keeps_getting_its_keys_as_text(app: App, t: Harness, bed: Bed):
    received: list[Any] = []
    take = declare(app, Any, received)
    keys: list[Any] = ["7"]

    @app.task
    def checkout(flow: Flow) -> int:
        first = flow.step(lambda: {keys[0]: 250}, name="first")
        flow.sleep("1d")
        flow.run(take.call({keys[0]: 1}))
        take.enqueue({keys[0]: 2})
        return first["7"] + flow.step(lambda: {keys[0]: 250}, name="second")["7"]

    job = checkout.enqueue()
    t.run_until_idle()
    bed.rows("update relet.step set digest = null, source_digest = null")
    keys[0] = 7
    t.play("2d")
    assert (job.result(), received) == (500, [{"7": 1}, {"7": 2}])
