"""Test Sentry's traces and its reports of failed flows, with the real SDK in the test's own process."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import sentry_sdk
from sentry_sdk.transport import Transport

from relet import App, AsyncFlow, Flow, Retry, Snooze, StepFailed
from relet.contrib.sentry import instrument
from relet.testing import relet_test
from tests.contrib.sentry_client import installed
from tests.support.sqlite import put_database
from tests.support.waiting import until


class Received(Transport):
    """A transport that keeps what Sentry would receive."""

    def __init__(self) -> None:
        super().__init__()
        self.events: list[Any] = []
        self.spans: list[Any] = []

    def capture_envelope(self, envelope: Any) -> None:
        for item in envelope.items:
            body = json.loads(item.get_bytes())
            if item.type == "event":
                self.events.append(body)
            elif item.type == "span":
                self.spans.extend(body["items"])
            elif item.type == "transaction":  # Version 2 of the SDK sends the spans of a run together.
                trace = body["contexts"]["trace"]
                self.spans.append({**trace, "name": body["transaction"], "start_timestamp": body["start_timestamp"]})
                self.spans.extend({**span, "name": span["description"]} for span in body["spans"])


MODES: dict[str, Any] = {"default": {}}
if sentry_sdk.VERSION.startswith("2."):  # Version 3 always streams. `.ci/release lowest` runs this file with version 2.
    MODES |= {"stream": {"trace_lifecycle": "stream"}, "experiment": {"_experiments": {"trace_lifecycle": "stream"}}}


@pytest.fixture(params=MODES)
def mode(request: pytest.FixtureRequest) -> dict[str, Any]:
    return MODES[request.param]


@pytest.fixture
def sentry(mode: dict[str, Any]) -> Iterator[Received]:
    received = Received()
    client = sentry_sdk.Client(transport=received, traces_sample_rate=1.0, default_integrations=False, **mode)
    with installed(client):
        yield received


@pytest.fixture
def app(tmp_path: Path, sentry: Received) -> Iterator[App]:
    put_database(tmp_path / "jobs.db")
    with App(f"sqlite:///{tmp_path}/jobs.db") as made:
        instrument(made)
        yield made


def charge() -> None:
    raise ZeroDivisionError("a bug in the step")


def play(app: App, task: Any) -> None:
    with relet_test(app) as t:
        task.enqueue()
        t.play("1h")


def exception_of(event: Any) -> tuple[str, str]:
    """Return the class of an event's exception, and the function that raised it."""
    raised = event["exception"]["values"][-1]
    return raised["type"], raised["stacktrace"]["frames"][-1]["function"]


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("when", "count"), [("dead", 1), ("failed", 2)])
def test_failed_flow_sends_the_original_exception_of_its_step_to_sentry(
    app: App, sentry: Received, is_async: bool, when: Any, count: int
) -> None:
    instrument(app, when=when)

    def order(flow: Flow) -> None:
        flow.step(charge, retry=2)

    async def order_async(flow: AsyncFlow) -> None:
        await flow.step(charge, retry=2)

    play(app, app.task(order_async if is_async else order))
    assert [exception_of(event) for event in sentry.events] == [("ZeroDivisionError", "charge")] * count
    assert sentry.events[-1]["tags"]["relet.step"] == "charge"
    assert sentry.events[-1]["exception"]["values"][-1]["mechanism"]["handled"] is (when == "failed")


def test_step_error_that_the_flow_catches_is_not_reported_to_sentry(app: App, sentry: Received) -> None:
    @app.task
    def order(flow: Flow) -> None:
        with suppress(StepFailed):
            flow.step(charge, retry=1)

    play(app, order)
    assert sentry.events == []


def test_sentry_gets_the_traceback_of_a_failed_step_after_the_flow_resumes(app: App, sentry: Received) -> None:
    @app.task
    def order(flow: Flow) -> None:
        try:
            flow.step(charge, retry=1)
        except StepFailed:
            flow.sleep("1m")
            raise

    play(app, order)
    (event,) = sentry.events
    assert exception_of(event)[0] == "StepFailed"
    assert "in charge" in event["contexts"]["relet_step"]["stack"]


def test_every_run_of_a_job_continues_the_sentry_trace_of_the_code_that_enqueued_it(
    app: App, sentry: Received, mode: dict[str, Any]
) -> None:
    runs: list[str] = []

    @app.task(name="pay", retry=Retry(1))
    def pay() -> None:
        runs.append("pay")
        raise Snooze(1) if len(runs) == 1 else ValueError("declined")

    start = getattr(sentry_sdk, "start_transaction", None) or sentry_sdk.start_span
    if mode:
        start = sentry_sdk.traces.start_span
    with relet_test(app) as t:
        with sentry_sdk.isolation_scope(), start(name="request") as request:
            pay.enqueue()
        t.play("1m")
    sentry_sdk.flush()
    assert [event["contexts"]["trace"]["trace_id"] for event in sentry.events] == [request.trace_id]
    # The SDK's own thread sends spans too, and `flush` does not wait for it.
    until(lambda: sum(span["name"] == "pay" for span in sentry.spans) >= 3)
    spans = sorted(sentry.spans, key=lambda span: span["start_timestamp"])
    enqueue, *run_spans = (span for span in spans if span["name"] == "pay")
    assert enqueue["parent_span_id"] == request.span_id
    assert [span["parent_span_id"] for span in run_spans] == [enqueue["span_id"]] * 2
    assert ["error" in span.get("status", "ok") for span in run_spans] == [False, True]


def test_each_run_of_a_scheduled_task_starts_a_new_sentry_trace(app: App, sentry: Received) -> None:
    app.routine(every="1m")(charge)
    with relet_test(app) as t:
        t.play("150s")
    traces = [event["contexts"]["trace"]["trace_id"] for event in sentry.events]
    assert len(set(traces)) == len(traces) > 1
