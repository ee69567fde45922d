"""Test that a result or an event reaches the next task unchanged, or is refused."""

from dataclasses import dataclass
from typing import Any, Literal

import pytest
from msgspec import Struct
from pydantic import Base64Bytes, BaseModel

from relet import App, Cancel, Flow, chain, group
from relet.errors import PayloadError
from relet.testing import Harness
from tests.store.beds import Bed
from tests.work.flows.conftest import one_engine
from tests.work.flows.queries import undo_job

ODD = 2**53 + 1


@dataclass
class Binary:
    data: bytes


@dataclass
class Text:
    data: str


@dataclass
class Tree:
    children: "list[Tree]"
    data: bytes


class BinaryModel(BaseModel):
    data: bytes


class Base64Model(BaseModel):
    data: Base64Bytes


class Photo(Struct, tag=True):
    data: bytes


class Caption(Struct, tag=True):
    data: str


def declare(app: App, returns: Any, result: Any, takes: Any) -> tuple[Any, Any, list[Any]]:
    """Declare a task that returns `result`, and one that appends its argument to the returned list."""
    arrived: list[Any] = []

    def make():
        return result

    def take(value):
        arrived.append(value)

    make.__annotations__ = {"return": returns}
    take.__annotations__ = {"value": takes, "return": None}
    return app.task(name="make")(make), app.task(name="take")(take), arrived


@one_engine
@pytest.mark.parametrize(
    ("returns", "takes", "path"),
    [
        (bytes, str, "value"),
        (str, bytes, "value"),
        (bytes | None, str | None, "value"),
        (dict[str, list[bytes]], dict[str, list[str]], "value"),
        (tuple[int, str], tuple[int, bytearray], "value[1]"),
        (Binary, Text, "value.data"),
        (Binary, dict[str, str], "value.data"),
        (dict[str, str], Binary, "value.data"),
        (Binary, BinaryModel, "value.data"),
        (BinaryModel, Binary, "value.data"),
    ],
)
def test_chain_that_confuses_bytes_and_text_is_refused(app: App, t: Harness, returns: Any, takes: Any, path: str):
    make, take, _ = declare(app, returns, None, takes)
    with pytest.raises(PayloadError, match=r"call 1: .* Base64") as refusal:
        chain(make.call(), take.partial()).enqueue()
    assert (refusal.value.path, app.jobs.list()) == (path, [])


@one_engine
def test_group_whose_bytes_would_arrive_as_text_is_refused(app: App, t: Harness):
    make, take, _ = declare(app, bytes, b"", list[str])
    with pytest.raises(PayloadError, match=r"at value\[0\]"):
        chain(group(make.call(), make.call()), take.partial()).enqueue()


@one_engine
@pytest.mark.parametrize(
    ("returns", "result", "takes", "expected"),
    [
        (bytes, b"hello", bytes | None, b"hello"),
        (Any, b"hello", bytes, b"hello"),
        (Literal["a"], "a", str, "a"),
        (int, 2**60, float, 2.0**60),
        (Tree, Tree([Tree([], b"a")], b"b"), Tree, Tree([Tree([], b"a")], b"b")),
        (Photo | Caption, Photo(b"a"), Caption | Photo, Photo(b"a")),
        (BinaryModel, BinaryModel(data=b"a"), BinaryModel, BinaryModel(data=b"a")),
        (Binary, Binary(b"a"), Base64Model, Base64Model(data=b"YQ==")),
    ],
)
def test_chain_passes_on_a_result_that_fits(app: App, t: Harness, returns: Any, result: Any, takes: Any, expected: Any):
    make, take, arrived = declare(app, returns, result, takes)
    chain(make.call(), take.partial()).enqueue()
    t.run_until_idle()
    assert arrived == [expected]


def test_chain_fails_if_a_float_would_round_the_result(app: App, t: Harness):
    make, take, arrived = declare(app, int, ODD, float)
    _, job = chain(make.call(), take.partial()).enqueue()
    t.run_until_idle()
    assert (job.state, arrived) == ("dead", [])
    assert "would be rounded" in job.info().error


@pytest.mark.parametrize("method", ["step", "run"])
@pytest.mark.parametrize(
    ("returns", "result", "takes", "problem"),
    [
        (bytes, b"hello", str, "bytes would arrive as Base64"),
        (list[str], ["abcd"], list[bytes], "text would be decoded as Base64"),
        (int, ODD, float, "would be rounded"),
        (bytes, b"hello", bytes, ""),
        (bytes | None, None, str | None, ""),
    ],
)
def test_undo_task_never_receives_a_changed_result(
    app: App, t: Harness, method: str, returns: Any, result: Any, takes: Any, problem: str
):
    make, take, arrived = declare(app, returns, result, takes)

    @app.task
    def order(flow: Flow) -> None:
        getattr(flow, method)(make.call(), undo=take)
        raise Cancel

    job = order.enqueue()
    t.run_until_idle()
    undo = undo_job(app, job).info()
    assert (undo.state, arrived) == (("dead", []) if problem else ("succeeded", [result]))
    assert problem in (undo.error or "")


def test_flow_skips_an_event_that_a_float_would_round(app: App, t: Harness):
    @app.task
    def measure(flow: Flow) -> float:
        return flow.wait_for("size", float)

    job = measure.enqueue()
    for size in (ODD, 5):
        t.run_until_idle()
        app.emit("size", size)
    t.run_until_idle()
    assert job.result(0) == 5


def test_flow_keeps_a_rounded_event_on_which_it_has_already_acted(app: App, t: Harness, bed: Bed):
    @app.task
    def measure(flow: Flow) -> float:
        size = flow.wait_for("size", float)
        flow.wait_for("end")
        return size

    job = measure.enqueue()
    app.emit("size", 5)
    t.run_until_idle()
    bed.rows(f"update relet.step set value = '{ODD}' where name = 'size'")  # An older version accepted this value.
    app.emit("end")
    t.run_until_idle()
    assert job.result(0) == 2.0**53
