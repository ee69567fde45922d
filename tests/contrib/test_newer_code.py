"""A run that is left to a worker with newer code has not failed, even if its task raises an error of its own."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
import sentry_sdk
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import StatusCode

from relet import App, Flow
from relet.contrib import otel, sentry
from relet.testing import relet_test
from relet.testing.harness import Harness

pytestmark = pytest.mark.parametrize("in_step", [False, True])


@dataclass
class OldMail:
    text: str


@dataclass
class NewMail(OldMail):
    dry_run: bool = False


def old_draft() -> OldMail:
    return OldMail("hello")


def new_draft() -> NewMail:
    return NewMail("hello", dry_run=True)


@pytest.fixture
def harness() -> Iterator[Harness]:
    with App() as app, relet_test(app) as made:
        yield made


def read_new_result_on_old_code(harness: Harness, *, in_step: bool) -> None:
    app = harness.app
    draft_id = app.task(name="draft")(new_draft).enqueue().id
    harness.run_until_idle()
    app.tasks.clear()
    draft = app.task(name="draft")(old_draft)

    def read() -> None:
        try:
            app.job(draft_id, draft).result()
        except Exception as error:
            raise RuntimeError("cannot load the draft") from error

    def read_in_step(flow: Flow) -> None:
        flow.step(read)

    reader: Any = read_in_step if in_step else read
    job = app.task(name="read")(reader).enqueue()
    harness.run_until_idle()
    assert "waits for a worker with newer code" in job.attempts[0].error


def test_sentry_gets_no_event_for_a_run_that_is_left_to_newer_code(harness: Harness, in_step: bool) -> None:
    events: list[Any] = []

    class IntoList(sentry_sdk.transport.Transport):
        def capture_envelope(self, envelope: Any) -> None:
            events.extend(filter(None, [envelope.get_event()]))

    # A job runs in a context of its own, where only the global scope is visible.
    scope = sentry_sdk.get_global_scope()
    scope.set_client(sentry_sdk.Client(transport=IntoList(), default_integrations=False))
    try:
        sentry.instrument(harness.app, when="failed")
        read_new_result_on_old_code(harness, in_step=in_step)
        sentry_sdk.capture_message("the transport works")
    finally:
        scope.clear()
        scope.set_client(None)
    assert [event.get("message") for event in events] == ["the transport works"]


def test_span_of_a_run_that_is_left_to_newer_code_is_not_marked_as_failed(harness: Harness, in_step: bool) -> None:
    exporter = InMemorySpanExporter()
    tracers = TracerProvider()
    tracers.add_span_processor(SimpleSpanProcessor(exporter))
    otel.instrument(harness.app, tracer_provider=tracers)
    read_new_result_on_old_code(harness, in_step=in_step)
    assert {span.status.status_code for span in exporter.get_finished_spans()} == {StatusCode.UNSET}
