"""Test that the order of commits decides which flows an event reaches."""

from contextlib import ExitStack
from itertools import permutations
from typing import Any

import psycopg
import pytest

from relet import App, Flow, Task
from relet.testing import Harness
from tests.store.beds import Bed
from tests.support.units import DAY

pytestmark = pytest.mark.slow

ACTIONS = ("emit a", "commit a", "emit b", "commit b", "enqueue", "wait")
PRECEDES = (("emit a", "commit a"), ("emit b", "commit b"), ("emit a", "emit b"), ("enqueue", "wait"))
INTERLEAVINGS = [
    order for order in permutations(ACTIONS) if all(order.index(one) < order.index(other) for one, other in PRECEDES)
]


@pytest.fixture
def listens(app: App) -> Task[[str], Any]:
    @app.task
    def listens(flow: Flow, name: str) -> list[Any]:
        return [flow.wait_for(name, str, timeout="1h"), [text for _, text in flow.each(name, str, idle="1h")]]

    return listens


@pytest.mark.parametrize("bed", ["postgres"], indirect=True)
def test_flow_receives_exactly_the_events_committed_after_it_was_enqueued(t: Harness, bed: Bed, listens: Any):
    expected: list[tuple[Any, list[Any]]] = []
    with ExitStack() as stack:
        emitter = stack.enter_context(App(bed.url))
        connections = {name: stack.enter_context(psycopg.connect(bed.url)) for name in "ab"}
        for order in INTERLEAVINGS:
            name = ", ".join(order)
            later = [action[-1] for action in order[order.index("enqueue") :] if action.startswith("commit")]
            for action in order:
                if action == "enqueue":
                    expected.append((listens.enqueue(name), [later[0] if later else None, later]))
                elif action == "wait":
                    t.run_until_idle()
                elif action.startswith("emit"):
                    emitter.emit(name, action[-1], tx=connections[action[-1]])
                else:
                    connections[action[-1]].commit()
    t.play("90m")
    for job, (answer, _) in expected:
        if answer is None:  # The wait has stayed open, because its event came just before the enqueue.
            t.app.flows.skip(job.id, job.info().args["name"])
    t.play("3h")
    assert [job.result(0) for job, _ in expected] == [result for _, result in expected]


def test_flow_enqueued_in_a_transaction_receives_only_events_emitted_after_the_enqueue(
    app: App, t: Harness, listens: Any
):
    with app.transaction():
        app.emit("stop", "old")
        job = listens.enqueue("stop")
        app.emit("stop", "new")
    t.play("3h")
    assert job.result(0) == ["new", ["new"]]


def test_flow_does_not_receive_an_event_from_before_its_enqueue_even_if_the_clock_is_set_back(
    app: App, t: Harness, bed: Bed, listens: Any
):
    app.emit("go", "early")
    bed.jump(-DAY)
    job = listens.enqueue("go")
    t.run_until_idle()
    assert bed.rows("select state from relet.step") == [("open",)]
    assert job.state == "scheduled"


def test_flow_can_use_timestamps_to_ignore_events_older_than_itself(app: App, t: Harness, bed: Bed, listens: Any):
    app.emit("go", "early")
    t.advance("1s")
    job = listens.enqueue("go")
    bed.rows("update relet.job set event_mark = null")
    t.advance("1s")
    app.emit("go", "late")
    t.play("3h")
    assert job.result(0) == ["late", ["late"]]


def test_flow_receives_an_event_that_an_older_relet_version_marked_as_delivered(
    app: App, t: Harness, bed: Bed, listens: Any
):
    job = listens.enqueue("go")
    app.emit("go", "a")
    t.run_until_idle()
    with app.transaction():
        app.emit("go", "b")
    bed.rows("update relet.event set told = 1")
    t.run_until_idle()
    assert bed.rows("select count(*) from relet.step where value is not null") == [(3,)]
    t.play("2h")
    assert job.result(0) == ["a", ["a", "b"]]
