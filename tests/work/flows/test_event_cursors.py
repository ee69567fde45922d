"""Each flow keeps its own place among the events, across restarts, retries and child flows."""

from typing import Any

import pytest

from relet import App, Flow
from relet.testing import Harness
from tests.work.flows.conftest import postgres_in_ci

pytestmark = postgres_in_ci


@pytest.fixture
def collect(app: App) -> Any:
    """A flow that receives one payment a round. Each round begins with a sleep of `pause`."""

    @app.task
    def collect(flow: Flow, pause: str, seen: list[int]) -> list[int]:
        flow.sleep(pause)
        cents = flow.wait_for("paid", int, timeout="1s")
        return seen if cents is None else flow.again(pause, [*seen, cents])

    return collect


def test_looping_flow_receives_each_event_only_once(app: App, t: Harness, collect: Any):
    early = collect.enqueue("2m", [])
    app.emit("paid", 1)
    late = collect.enqueue("3m", [])
    app.emit("paid", 2)
    t.run_until_idle(skip_ahead=True)
    assert (early.result(0), late.result(0)) == ([1, 2], [2])


def test_flow_forgets_unread_events_after_it_restarts_twice(app: App, t: Harness, collect: Any):
    @app.task
    def monthly(flow: Flow, month: int) -> int | None:
        if month == 3:
            return flow.wait_for("note", int, timeout="1s")
        flow.wait_for(f"end {month}")
        return flow.again(month + 1)

    collect.enqueue("1d", [])
    job = monthly.enqueue(1)
    for month in (1, 2):
        app.emit("note", month)
        app.emit(f"end {month}")
        t.run_until_idle()
    assert job.result(0) == 2


def test_restarted_flow_receives_the_events_sent_since_its_original_enqueue(app: App, t: Harness):
    @app.task
    def digest(flow: Flow, restarted: bool) -> list[str]:
        texts = [text for _, text in flow.each("message", str, idle="1s")]
        if restarted:
            return texts
        flow.wait_for("restart")
        return flow.again(True)

    early = digest.enqueue(False)
    t.play("2s")
    app.emit("message", "a")
    late = digest.enqueue(False)
    t.play("2s")
    app.emit("message", "b")
    app.emit("restart")
    t.play("2s")
    assert (early.result(0), late.result(0)) == (["a", "b"], ["b"])


def test_restarted_flow_continues_each_event_stream_where_it_left_off(app: App, t: Harness):
    @app.task
    def alternate(flow: Flow, seen: list[str]) -> list[str]:
        for name in ("question", "answer"):
            for _, text in flow.each(name, str, key=name):
                seen = [*seen, text]
                break
        return seen if len(seen) == 6 else flow.again(seen)

    job = alternate.enqueue([])
    for name, texts in (("question", "abc"), ("answer", "ABC")):
        for text in texts:
            app.emit(name, text)
    t.run_until_idle()
    assert job.result(0) == list("aAbBcC")


def test_child_flow_receives_only_the_events_that_its_parent_has_not_consumed(app: App, t: Harness):
    @app.task
    def child(flow: Flow) -> int | None:
        return flow.wait_for("paid", int, timeout="1s")

    @app.task
    def parent(flow: Flow, uses_one: bool) -> int | None:
        if uses_one:
            flow.wait_for("paid", int)
            flow.again(False)
        flow.sleep("1s")
        return flow.run(child.call(), share_events=True)

    jobs = [parent.enqueue(True), parent.enqueue(False)]
    app.emit("paid", 1)
    app.emit("paid", 2)
    jobs.append(parent.enqueue(False))
    app.emit("paid", 3)
    t.run_until_idle(skip_ahead=True)
    assert [job.result(0) for job in jobs] == [2, 1, 3]


def test_flow_retried_from_a_step_receives_only_events_emitted_after_the_retry(app: App, t: Harness):
    @app.task(retry=1)
    def divide(flow: Flow) -> float:
        return 12 / (flow.wait_for("divisor", int) or 0)

    jobs = [divide.enqueue() for _ in range(3)]
    app.emit("divisor", 0)
    t.run_until_idle()
    for divisor, job in enumerate(jobs, 1):
        app.dead.retry_from(job.id, "divisor")
        app.emit("divisor", divisor)
    t.run_until_idle()
    assert [job.result(0) for job in jobs] == [12, 6, 4]


def test_flow_list_can_be_filtered_by_task_or_by_awaited_event(app: App, t: Harness):
    @app.task(name="paid")
    def same_name() -> None: ...

    @app.task
    def waits(flow: Flow) -> None:
        flow.wait_for("paid")
        flow.run(same_name.options(delay="1d").call(), key="child")

    @app.task
    def loops(flow: Flow) -> None:
        list(flow.each("paid", bool))

    answered = waits.enqueue()
    app.emit("paid")
    waiting, looping = waits.enqueue(), loops.enqueue()
    t.run_until_idle()

    assert [flow.id for flow in app.flows.list(waiting_for="paid")] == [looping.id, waiting.id]
    assert [flow.id for flow in app.flows.list(task=waits)] == [waiting.id, answered.id]


def test_flow_ignores_events_that_arrive_after_its_idle_timeout(app: App, t: Harness):
    """The late events arrive before the flow wakes."""

    @app.task
    def chat(flow: Flow) -> list[str]:
        return [text for _, text in flow.each("message", str, idle="1m")]

    job = chat.enqueue()
    app.emit("message", "in time")
    t.run_until_idle()
    t.advance("2m")
    assert [app.emit("message", "late") for _ in range(2)] == [0, 0]
    t.run_until_idle()
    assert job.result(0) == ["in time"]
