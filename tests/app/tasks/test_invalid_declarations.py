"""Test that tasks, routines, schedules and hooks that could not work are refused when they are declared."""

from collections.abc import Iterator
from datetime import UTC, datetime

import pytest

from relet import App, Flow, Received
from relet.errors import DefinitionError, UsageError

SECRET = "Xk29sPq81LmZ7vTb40RwYc63"


@pytest.fixture
def app() -> Iterator[App]:
    with App("sqlite:///:memory:") as app:
        yield app


def paid(event: Received) -> None: ...


def test_async_generator_cannot_be_a_task(app: App) -> None:
    async def rows():
        yield 1

    with pytest.raises(DefinitionError, match="generator"):
        app.task(rows)


def test_declaring_two_closures_under_the_same_task_name_is_rejected(app: App) -> None:
    def declare(region: str):
        return app.task(name="sync")(lambda: region)

    declare("eu")
    with pytest.raises(DefinitionError, match="sync"):
        declare("us")
    assert app.tasks["sync"]() == "eu"


@pytest.mark.parametrize(
    ("options", "message"),
    [({"order": True}, "order=True"), ({"order": "a", "order_on_dead": "skip"}, "order_on_dead='skip'")],
)
def test_invalid_order_option_is_refused(app: App, options: dict, message: str) -> None:
    with pytest.raises(DefinitionError, match=message):
        app.task(name="post", **options)(lambda: None)


def test_flow_cannot_be_a_continuous_routine(app: App) -> None:
    def listen(flow: Flow) -> None: ...

    with pytest.raises(DefinitionError, match="continuous=True"):
        app.routine(continuous=True)(listen)


def test_routine_with_more_failures_than_a_store_can_count_is_still_declared(app: App) -> None:
    @app.routine(every="1h", max_consecutive_failures=10**20)
    def report() -> None: ...

    assert report.name in app.tasks


def test_scheduled_call_cannot_have_a_start_time_or_a_dependency(app: App) -> None:
    report = app.task(name="report")(lambda: None)
    for options in ({"at": datetime(2040, 1, 1, tzinfo=UTC)}, {"after": [report.enqueue()]}):
        with pytest.raises(UsageError, match="Nothing was changed"):
            app.schedules.upsert("daily", report.options(**options).call(), every="1d")
    assert app.schedules.list() == []


def test_second_incoming_webhook_cannot_take_the_name_of_the_first(app: App) -> None:
    app.inbound("stripe", secret=SECRET)(paid)
    with pytest.raises(DefinitionError, match="two incoming webhooks"):
        app.inbound("stripe", secret=SECRET[::-1])


@pytest.mark.parametrize(("style", "known_by"), [("github", "id"), ("plain", "delivery"), ("standard", "delivery")])
def test_incoming_webhook_rejects_a_deduplication_option_that_its_provider_does_not_support(
    app: App, style, known_by
) -> None:
    with pytest.raises(DefinitionError, match="known_by"):
        app.inbound("stripe", secret=SECRET, style=style, known_by=known_by)


def test_incoming_webhook_needs_a_parameter_for_the_event(app: App) -> None:
    def ping() -> None: ...

    with pytest.raises(DefinitionError, match="must take the event"):
        app.inbound("stripe", secret=SECRET)(ping)


def test_hook_cannot_require_a_keyword_argument(app: App) -> None:
    def audit(*, enqueue):
        yield

    with pytest.raises(DefinitionError, match="required parameters"):
        app.around_enqueue(audit)


def test_model_price_must_be_a_price_object(app: App) -> None:
    with pytest.raises(UsageError, match="not a Price"):
        app.prices["small"] = {"input": "1", "output": "2"}
