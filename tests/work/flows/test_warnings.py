"""Test that what Relet notices while a flow runs reaches the worker's log."""

import asyncio

import pytest

from relet import App, AsyncFlow, Cancel, Flow, Reject, Snooze
from relet.testing import Harness
from tests.support.flow_check import check_flows
from tests.work.flows.conftest import one_engine
from tests.work.flows.test_replayed_code import warnings_of


@pytest.fixture
def logged(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch):
    """Return a function that lists the warnings about flows in the worker's log."""
    monkeypatch.setattr("relet.contrib.pytest_plugin.SESSIONS", [])  # Under pytest, the summary gets them instead.
    return lambda: [record.getMessage() for record in caplog.records if record.name == "relet"]


@pytest.mark.parametrize(
    ("ending", "warns"), [(None, True), (Reject("no"), True), (Cancel("no"), True), (Snooze("1h"), False)]
)
def test_flow_that_ends_before_its_saved_steps_warns_once(app: App, t: Harness, logged, ending, warns: bool):
    started: set[int] = set()

    @app.task(name="trial")
    def trial(flow: Flow, user: int) -> None:
        if user in started:
            if ending:
                raise ending
            return
        flow.step(lambda: started.add(user), name="begin")
        flow.sleep("1d")

    jobs = [trial.enqueue(user) for user in range(2)]
    t.run_until_idle()
    check_flows(app)
    assert logged() == []
    t.play("1d")

    expected = ["This flow finished without reaching these recorded steps: begin, sleep"] * warns
    assert [[line.partition(". ")[0] for line in warnings_of(job)] for job in jobs] == [expected] * 2
    assert [line.partition(". ")[0] for line in logged()] == [f"trial: {line}" for line in expected]


@one_engine
def test_flow_that_gives_up_after_its_saved_steps_does_not_warn(app: App, t: Harness, logged):
    @app.task
    def order(flow: Flow) -> None:
        if not flow.wait_for("approved", timeout="1d"):
            raise Cancel("not approved")

    job = order.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (job.state, warnings_of(job), logged()) == ("cancelled", [], [])


def repeated_event(flow: Flow) -> None:
    for attempt in range(2):
        flow.wait_for("verdict", key=attempt)


def unfit_event(flow: Flow) -> None:
    flow.wait_for("verdict", int, timeout="1h")


def shared_key(flow: Flow) -> None:
    for part in range(2):
        flow.step(lambda: flow.idempotency_key, name="pay", key=part)


async def lost_timer(flow: AsyncFlow) -> None:
    async with asyncio.timeout(60):
        await flow.sleep("1h")


@one_engine
@pytest.mark.parametrize(
    ("function", "text"),
    [
        (repeated_event, "has answered a second wait"),
        (unfit_event, "waits for another event"),
        (shared_key, "both read flow.idempotency_key"),
        (lost_timer, "will never fire"),
    ],
)
def test_warning_reaches_each_job_and_the_log_once(app: App, t: Harness, logged, function, text: str):
    task = app.task(name="review")(function)
    jobs = [task.enqueue(), task.enqueue()]
    app.emit("verdict", "rejected")
    t.run_until_idle(skip_ahead=True)
    assert [[text in line for line in warnings_of(job)] for job in jobs] == [[True], [True]]
    assert [line.startswith("review: ") and text in line for line in logged()] == [True]


@pytest.mark.parametrize(("key", "jobs", "warnings"), [("welcome", 1, 0), (None, 2, 1)])
def test_enqueue_between_steps_warns_only_if_it_repeats(app: App, t: Harness, logged, key, jobs: int, warnings: int):
    mail = app.task(name="mail")(lambda: None)

    @app.task
    def onboard(flow: Flow) -> None:
        mail.options(idempotency_key=key).enqueue()
        flow.sleep("1d")

    job = onboard.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (len(t.enqueued(mail)), len(warnings_of(job)), len(logged())) == (jobs, warnings, warnings)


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
