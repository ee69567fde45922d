"""The list of a flow's steps shows what has happened to each step."""

from typing import Any

import pytest

from relet import App, Flow, Job
from relet.operations import flows
from relet.operations.python import run_operation
from relet.records import StepInfo
from relet.records.flows import MAX_FAN_OUT_ROWS, collapse_fan_outs
from relet.testing import Harness


@pytest.fixture
def app() -> App:
    return App("sqlite:///:memory:")


def steps_of(app: App, job: Job[Any]) -> list[StepInfo]:
    return run_operation(app, flows.steps, id=job.id).steps


def test_flow_step_is_shown_as_timed_out_if_its_event_never_arrives(app: App, t: Harness):
    @app.task(name="order")
    def order(flow: Flow) -> None:
        for event in ("paid", "reviewed", "shipped"):
            flow.wait_for(event, timeout="1h")

    job = order.enqueue()
    t.run_until_idle()
    app.emit("paid", False)
    t.play("90m")
    assert [step.state for step in steps_of(app, job)] == ["succeeded", "timeout", "waiting"]


def test_summary_of_many_child_jobs_has_no_end_time_until_all_have_finished(app: App, t: Harness):
    @app.task(name="resize")
    def resize() -> None: ...

    @app.task(name="album")
    def album(flow: Flow) -> None:
        calls = {n: resize.call() for n in range(MAX_FAN_OUT_ROWS)}
        flow.run_all({**calls, MAX_FAN_OUT_ROWS: resize.options(delay="1h").call()})

    job = album.enqueue()
    t.run_until_idle()
    (summary,) = collapse_fan_outs(steps_of(app, job))
    assert (summary.state, summary.ended_at) == ("waiting", None)
    t.run_until_idle(skip_ahead=True)
    (summary,) = collapse_fan_outs(steps_of(app, job))
    assert (summary.state, summary.ended_at) == ("succeeded", job.info().ended_at)
