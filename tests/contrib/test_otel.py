"""Test traces and metrics from enqueue to run, using the real OpenTelemetry SDK."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest
from opentelemetry import baggage, context, propagate
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode
from starlette.testclient import TestClient

from relet import App, AsyncFlow, Flow, Reject, Retry, Snooze
from relet.contrib.otel import instrument
from relet.errors import Refused
from relet.testing import relet_test
from tests.support.waiting import until
from tests.support.worker_steps import store_job


class Traced:
    """An instrumented app, with access to its exported spans and metrics."""

    def __init__(self, url: str) -> None:
        self.app = App(url)
        self.exporter, self.reader = InMemorySpanExporter(), InMemoryMetricReader()
        tracers = TracerProvider()
        tracers.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.tracer = tracers.get_tracer("test")
        instrument(self.app, tracer_provider=tracers, meter_provider=MeterProvider([self.reader]))
        self.failed = 0

        @self.app.task(name="plain", queue="mail")
        def plain(n: int = 0) -> int:
            with self.tracer.start_as_current_span("inside"):
                return n

        @self.app.task(name="async")
        async def on_loop() -> None:
            with self.tracer.start_as_current_span("inside"):
                await asyncio.sleep(0)

        @self.app.task(name="flaky", retry=Retry(2, backoff="fixed", first=0.01))
        def flaky() -> None:
            self.failed += 1
            if self.failed == 1:
                raise ValueError("first")

        @self.app.task(name="patient")
        def patient() -> None:
            self.failed += 1
            if self.failed == 1:
                raise Snooze(0.01)

        self.plain, self.on_loop, self.flaky, self.patient = plain, on_loop, flaky, patient

    def spans(self, name: str, count: int = 1) -> list[ReadableSpan]:
        """Wait for exactly `count` finished spans with this name, and return them."""

        def found() -> list[ReadableSpan]:
            return [span for span in self.exporter.get_finished_spans() if span.name == name]

        until(lambda: len(found()) >= count)
        assert len(found()) == count
        return found()

    def measured(self, name: str) -> list[Any]:
        """Return the data points of a metric."""
        data = self.reader.get_metrics_data()
        assert data is not None
        metrics = [m for r in data.resource_metrics for scope in r.scope_metrics for m in scope.metrics]
        return [point for metric in metrics if metric.name == name for point in metric.data.data_points]


@pytest.fixture
def traced(shared_url: str) -> Traced:
    return Traced(shared_url)


def parent_of(span: ReadableSpan) -> int | None:
    return None if span.parent is None else span.parent.span_id


def id_of(span: ReadableSpan) -> int:
    assert span.context is not None
    return span.context.span_id


def enqueue_plainly(traced: Traced) -> Any:
    return traced.plain.enqueue(1)


def enqueue_async(traced: Traced) -> Any:
    return asyncio.run(traced.plain.aenqueue(1))


def enqueue_over_http(traced: Traced) -> Any:
    headers: dict[str, str] = {}
    propagate.inject(headers)

    def post() -> str:
        with TestClient(traced.app.dashboard(open_to_all=True), base_url="http://127.0.0.1:8700") as site:
            return site.post("/api/v1/jobs", json={"task": "plain", "args": {"n": 1}}, headers=headers).json()["id"]

    return traced.app.job(Context().run(post))


@pytest.mark.slow
@pytest.mark.parametrize("enqueue", [enqueue_plainly, enqueue_async, enqueue_over_http])
def test_span_of_a_job_run_belongs_to_the_trace_of_the_code_that_enqueued_the_job(
    traced: Traced, enqueue: Callable[[Traced], Any]
) -> None:
    with traced.tracer.start_as_current_span("request") as request:
        job = enqueue(traced)
    with traced.app.worker(poll="20ms", worker="w-1"):
        assert job.result("45s") == 1
    (submit,), (process,), (inside,) = traced.spans("submit mail"), traced.spans("process mail"), traced.spans("inside")
    assert submit.kind is SpanKind.PRODUCER
    assert process.kind is SpanKind.CONSUMER
    assert parent_of(submit) == request.get_span_context().span_id
    assert parent_of(process) == id_of(submit)
    assert parent_of(inside) == id_of(process)
    assert process.attributes is not None
    assert dict(process.attributes) == {
        "messaging.system.name": "relet",
        "messaging.system": "relet",
        "messaging.destination.name": "mail",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.message.id": str(job.id),
        "messaging.client.id": "w-1",
        "relet.task": "plain",
        "relet.attempt": 1,
        "relet.claim": 1,
    }


def test_span_inside_an_async_task_is_nested_under_the_job_span(traced: Traced) -> None:
    job = traced.on_loop.enqueue()
    with traced.app.worker(poll="20ms"):
        job.result("45s")
    (process,), (inside,) = traced.spans("process default"), traced.spans("inside")
    assert parent_of(inside) == id_of(process)


def test_retry_starts_a_new_trace_that_links_to_the_enqueue_span(traced: Traced) -> None:
    job = traced.flaky.enqueue()
    with traced.app.worker(poll="20ms"):
        job.result("45s")
    (submit,) = traced.spans("submit default")
    first, second = traced.spans("process default", 2)
    assert first.status.status_code is StatusCode.ERROR
    assert [event.name for event in first.events] == ["exception"]
    assert parent_of(first) == id_of(submit)
    assert second.status.status_code is StatusCode.UNSET
    assert parent_of(second) is None
    assert [link.context.span_id for link in second.links] == [id_of(submit)]


def test_delayed_job_starts_new_trace_linked_to_enqueue_span(traced: Traced) -> None:
    job = traced.plain.options(delay=0.05).enqueue(2)
    with traced.app.worker(poll="20ms"):
        job.result("45s")
    (submit,), (process,) = traced.spans("submit mail"), traced.spans("process mail")
    assert parent_of(process) is None
    assert [link.context.span_id for link in process.links] == [id_of(submit)]


def test_span_is_not_marked_as_an_error_when_the_job_postpones_itself(traced: Traced) -> None:
    job = traced.patient.enqueue()
    with traced.app.worker(poll="20ms"):
        job.result("45s")
    assert [one.status.status_code for one in traced.spans("process default", 2)] == [StatusCode.UNSET] * 2


def test_enqueue_many_creates_one_span_for_the_batch_and_the_metrics_count_every_job(traced: Traced) -> None:
    jobs = traced.app.enqueue_many([traced.plain.call(n) for n in range(3)])
    with traced.app.worker(poll="20ms"):
        for job in jobs:
            job.result("45s")
    (submit,) = traced.spans("submit mail")
    assert submit.attributes is not None
    assert submit.attributes["messaging.batch.message_count"] == 3
    assert {parent_of(one) for one in traced.spans("process mail", 3)} == {id_of(submit)}
    (sent,), (consumed,) = (traced.measured(f"messaging.client.{name}.messages") for name in ("sent", "consumed"))
    assert (sent.value, consumed.value) == (3, 3)
    (took,) = traced.measured("messaging.process.duration")
    assert took.count == 3


@pytest.mark.slow
@pytest.mark.parametrize("left", ["nonsense", "[]", '{"traceparent": "no"}', None])
def test_missing_or_invalid_trace_context_starts_new_trace(traced: Traced, left: str | None) -> None:

    store_job(traced.app, "plain", queue="mail", options=None if left is None else {"trace": left})
    with traced.app.worker(poll="20ms"):
        (process,) = traced.spans("process mail")
    assert parent_of(process) is None
    assert not process.links


def test_span_of_a_failed_enqueue_does_not_reveal_a_password_in_the_error_message(traced: Traced) -> None:
    traced.app.queues["mail"].drain("moving to postgresql://shop:emases-nepo@db.example/shop")
    with pytest.raises(Refused, match="emases-nepo"):
        traced.plain.enqueue()
    (span,) = traced.spans("submit mail")
    assert span.status.status_code is StatusCode.ERROR
    assert "shop:***@db.example" in span.events[0].attributes["exception.message"]
    assert "emases-nepo" not in span.to_json()


@pytest.mark.parametrize("delay", [0, 0.02])
def test_each_attempt_receives_the_opentelemetry_baggage_of_the_code_that_enqueued_the_job(
    traced: Traced, delay: float
) -> None:
    seen: list[object] = []

    @traced.app.task(retry=Retry(2, backoff="fixed", first=0.01))
    def look() -> None:
        seen.append(baggage.get_baggage("tenant"))
        if len(seen) == 1:
            raise OSError("first")

    def enqueue_with_baggage() -> Any:
        context.attach(baggage.set_baggage("tenant", "acme"))
        return look.options(delay=delay).enqueue()

    with traced.app.worker(poll="20ms", slots=1):
        Context().run(enqueue_with_baggage).result("45s")
        look.enqueue().result("45s")
    assert seen == ["acme", "acme", None]


def test_span_of_a_rejected_job_has_an_error_type(traced: Traced) -> None:
    @traced.app.task
    def refuse() -> None:
        raise Reject("never")

    refuse.enqueue()
    with traced.app.worker(poll="20ms"):
        (span,) = traced.spans("process default")
    assert (span.status.status_code, span.attributes["error.type"]) == (StatusCode.ERROR, "Reject")


def test_sent_messages_metric_does_not_count_deduplicated_enqueues(traced: Traced) -> None:
    jobs = [traced.plain.options(unique="one").enqueue() for _ in range(3)]
    with traced.app.worker(poll="20ms"):
        jobs[0].result("45s")
    assert [point.value for point in traced.measured("messaging.client.sent.messages")] == [1]
    (took,) = traced.measured("messaging.process.duration")
    assert tuple(took.explicit_bounds[:3]) == (0.005, 0.01, 0.025)


def test_span_of_each_flow_step_is_a_child_of_the_span_of_the_flow_run(traced: Traced) -> None:
    @traced.app.task(queue="flows")
    async def order(flow: AsyncFlow) -> None:
        await flow.step(partial(traced.plain.fn, 1), name="plain")
        await flow.step(traced.on_loop.call(), name="async")

    with traced.app.worker(poll="20ms"):
        order.enqueue().result("45s")
    steps = [*traced.spans("step plain"), *traced.spans("step async")]
    assert [parent_of(step) for step in steps] == [id_of(*traced.spans("process flows"))] * 2
    assert [parent_of(inside) for inside in traced.spans("inside", 2)] == [id_of(step) for step in steps]


def test_enqueue_span_omits_the_queue_name_when_there_are_several_queues() -> None:
    traced = Traced("sqlite:///:memory:")
    with traced.app:
        traced.app.enqueue_many([traced.plain.call(), traced.flaky.call()])
    (span,) = traced.exporter.get_finished_spans()
    assert span.name == "submit"
    assert "messaging.destination.name" not in span.attributes


def test_delayed_job_starts_a_new_trace_that_links_to_the_enqueue_span() -> None:
    traced = Traced("sqlite:///:memory:")
    with relet_test(traced.app) as t:
        traced.plain.options(at=datetime.fromtimestamp(t.clock.now() / 1e6, UTC) + timedelta(hours=1)).enqueue()
        t.run_until_idle(skip_ahead=True)
    (submit,), (process,) = traced.spans("submit mail"), traced.spans("process mail")
    assert parent_of(process) is None
    assert [link.context.span_id for link in process.links] == [id_of(submit)]


def test_span_of_a_snoozed_step_is_not_marked_as_failed() -> None:
    traced = Traced("sqlite:///:memory:")

    @traced.app.task
    def order(flow: Flow) -> None:
        flow.step(traced.patient.call(), name="poll")

    with relet_test(traced.app) as t:
        order.enqueue()
        t.run_until_idle(skip_ahead=True)
    assert {span.status.status_code for span in traced.spans("step poll", 2)} == {StatusCode.UNSET}


def test_instrumenting_an_app_keeps_the_hooks_that_it_already_has() -> None:
    seen = []
    with App("sqlite:///:memory:") as app:

        @app.around_enqueue
        def audit(enqueue):
            seen.extend(job.task for job in enqueue.jobs)
            yield

        instrument(app, tracer_provider=TracerProvider())
        app.enqueue_by_name("send", {})
    assert seen == ["send"]
