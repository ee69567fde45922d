"""Test which of a worker's log records reach Sentry, with the real SDK in the test's own process."""

import json
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.transport import Transport

from relet import App
from relet.contrib.sentry import instrument
from tests.contrib.sentry_client import installed
from tests.support.sqlite import put_database
from tests.support.waiting import until


class Received(Transport):
    """A transport that keeps the events that Sentry would receive."""

    def __init__(self) -> None:
        super().__init__()
        self.events: list[Any] = []

    def capture_envelope(self, envelope: Any) -> None:
        self.events += [json.loads(item.get_bytes()) for item in envelope.items if item.type == "event"]


@pytest.fixture
def events() -> Iterator[list[Any]]:
    received = Received()
    logs = LoggingIntegration(event_level=logging.ERROR)
    client = sentry_sdk.Client(transport=received, integrations=[logs], default_integrations=False)
    with installed(client):
        yield received.events


@pytest.fixture
def app(tmp_path: Path, events: list[Any]) -> Iterator[App]:
    put_database(tmp_path / "jobs.db")
    with App(f"sqlite:///{tmp_path}/jobs.db") as made:
        instrument(made)
        yield made


def fail() -> None:
    raise ValueError("no")


def run_failing_job(app: App, task: str) -> None:
    job = app.task(name=task, retry=1)(fail).enqueue()
    with app.worker():
        until(lambda: job.state.ended)


def logged_deaths(events: list[Any]) -> list[str]:
    """Return the tasks whose permanent failure reached Sentry as a log record."""
    logged = [event.get("extra", {}).get("relet", {}) for event in events]
    return [fields["task"] for fields in logged if fields.get("event") == "job.dead"]


def test_logged_failure_is_dropped_if_the_app_reports_the_exception_itself(app: App, events: list[Any]) -> None:
    run_failing_job(app, "pay")
    assert logged_deaths(events) == []
    assert [event["tags"]["relet.task"] for event in events if "exception" in event] == ["pay"]


def test_logged_failure_is_kept_for_another_app_that_is_not_instrumented(app: App, events: list[Any]) -> None:
    with App(app.url) as other:
        run_failing_job(other, "pay")
    assert logged_deaths(events) == ["pay"]


@pytest.mark.usefixtures("app")
def test_error_logged_by_the_application_is_kept(events: list[Any]) -> None:
    logging.getLogger("shop").error("out of stock")
    assert [event["logger"] for event in events] == ["shop"]
