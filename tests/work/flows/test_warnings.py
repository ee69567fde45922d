"""Test that what Relet notices while a flow runs reaches the worker's log."""

import pytest

from relet import App, AsyncFlow, Cancel, Flow
from relet.testing import Harness
from tests.work.flows.conftest import one_engine
from tests.work.flows.test_replayed_code import warnings_of


@pytest.fixture
def logged(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch):
    """Return a function that lists the warnings about flows in the worker's log."""
    monkeypatch.setattr("relet.contrib.pytest_plugin.SESSIONS", [])  # Under pytest, the summary gets them instead.
    return lambda: [record.getMessage() for record in caplog.records if record.name == "relet"]


@one_engine
def test_flow_that_gives_up_after_its_saved_steps_does_not_warn(app: App, t: Harness, logged):
    @app.task
    def order(flow: Flow) -> None:
        if not flow.wait_for("approved", timeout="1d"):
            raise Cancel("not approved")

    job = order.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (job.state, warnings_of(job), logged()) == ("cancelled", [], [])


@one_engine
def test_warning_reaches_each_job_and_the_log_once(app: App, t: Harness, logged):
    @app.task(name="review")
    def review(flow: Flow) -> None:
        flow.wait_for("verdict", int, timeout="1h")

    jobs = [review.enqueue(), review.enqueue()]
    app.emit("verdict", "rejected")
    t.run_until_idle(skip_ahead=True)
    text = "waits for another event"
    assert [[text in line for line in warnings_of(job)] for job in jobs] == [[True], [True]]
    assert [line.startswith("review: ") and text in line for line in logged()] == [True]


@one_engine
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("method", ["step", "run", "start"])
@pytest.mark.parametrize(("args", "kwargs"), [((7,), {}), ((), {"order_id": 7})])
def test_passing_arguments_beside_a_task_says_what_to_write(app: App, t: Harness, is_async, method, args, kwargs):
    charge = app.task(name="charge")(lambda order_id: None)

    def order(flow: Flow) -> None:
        getattr(flow, method)(charge, *args, **kwargs)

    async def async_order(flow: AsyncFlow) -> None:
        await getattr(flow, method)(charge, *args, **kwargs)

    job = app.task(retry=1)(async_order if is_async else order).enqueue()
    t.run_until_idle()
    assert f"Write flow.{method}(task.call(arguments))" in app.dead.get(job.id).error
