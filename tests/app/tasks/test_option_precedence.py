"""Test which value a job gets when the task, a call and a later call set the same option."""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import pytest

from relet import App
from relet.errors import UsageError
from tests.support.units import SECOND

NOON = datetime(2040, 1, 1, 12, tzinfo=UTC)
DEBOUNCED = {"unique": "{n}", "debounce": "10s"}


@pytest.fixture
def app() -> Iterator[App]:
    with App("sqlite:///:memory:") as app:
        yield app


def job_with(app: App, task_options: dict[str, Any], *call_options: dict[str, Any]):
    """Build the job of a task with `task_options`, after one `.options(…)` call for each of `call_options`."""

    def work(n: int) -> None: ...

    task = app.task(name=f"work{len(app.tasks)}", **task_options)(work)
    for options in call_options:
        task = task.options(**options)
    return task._new_job(bytes(16), (1,), {})


@pytest.mark.parametrize(
    ("option", "values", "field", "expected"),
    [
        ("queue", ["a", "b", "c"], "queue", ["a", "b", "c"]),
        ("priority", [5, 0, -5], "priority", [5, 0, -5]),
        ("requires", [{"gpu": "a"}, {}, {"gpu": "b"}], "needs", [("gpu=a",), (), ("gpu=b",)]),
        ("on_conflict", ["raise", "existing", "replace"], "on_conflict", ["raise", "existing", "replace"]),
        ("debounce", ["3s", "1s", "2s"], "debounce_us", [3 * SECOND, SECOND, 2 * SECOND]),
        ("rerun", [True, False, True], "rerun", [True, False, True]),
    ],
)
def test_enqueue_option_overrides_the_task_default_and_the_last_value_set_wins(app, option, values, field, expected):
    task, first, second = ({option: value} for value in values)
    task["unique"] = "{n}"
    calls = ([], [first], [first, second], [first, {option: None}])
    assert [getattr(job_with(app, task, *options), field) for options in calls] == [*expected, expected[1]]


@pytest.mark.parametrize(("option", "field"), [("unique", "unique"), ("order", "order"), ("fair_by", "fair")])
def test_enqueue_can_override_or_disable_the_unique_key_order_key_and_tenant(app, option, field):
    def key(*calls: Any) -> str | None:
        return getattr(job_with(app, {option: "task:{n}"}, *({option: call} for call in calls)).options, field)

    assert [key(), key("call:{n}"), key("call:{n}", None)] == ["task:1", "call:1", "call:1"]
    assert not key(False)
    assert not key(False, None)


@pytest.mark.parametrize(("task", "call"), [("hold", "continue"), ("continue", "hold")])
def test_order_on_dead_option_can_be_overridden_at_enqueue_time(app, task, call):
    options = {"order": "{n}", "order_on_dead": task}
    assert job_with(app, options).options.order_continues is (task == "continue")
    assert job_with(app, options, {"order_on_dead": call}).options.order_continues is (call == "continue")


@pytest.mark.parametrize(
    ("task", "calls", "seconds"),
    [
        ({}, [], 100),
        ({"max_wait": "30s"}, [], 30),
        ({"max_wait": "30s"}, [{"max_wait": "50s"}], 50),
        ({"max_wait": "30s"}, [{"max_wait": "50s"}, {"queue": "other"}], 50),
        ({"max_wait": "30s"}, [{"debounce": "2s"}], 20),
        ({}, [{"debounce": "2s", "max_wait": "5s"}, {"debounce": "4s"}], 40),
        ({"max_wait": "30s"}, [{"on_conflict": "existing"}], 0),
    ],
)
def test_overriding_the_debounce_delay_also_resets_its_maximum_wait(app, task, calls, seconds):
    assert job_with(app, DEBOUNCED | task, *calls).max_wait_us == seconds * SECOND


def test_debounce_turns_on_the_rerun_option_by_default(app):
    assert job_with(app, DEBOUNCED).rerun
    assert not job_with(app, DEBOUNCED | {"rerun": False}).rerun
    assert not job_with(app, DEBOUNCED, {"rerun": False}).rerun
    assert not job_with(app, DEBOUNCED, {"on_conflict": "existing"}).rerun


def test_last_delay_or_start_time_that_is_set_wins(app):
    delayed = job_with(app, {}, {"at": NOON}, {"delay": "5s"})
    assert (delayed.delay_us, delayed.run_at) == (5 * SECOND, None)
    timed = job_with(app, {}, {"delay": "5s"}, {"at": NOON})
    assert (timed.delay_us, timed.run_at) == (0, NOON.timestamp() * SECOND)


def test_setting_options_twice_keeps_the_later_values_but_merges_the_tags(app):
    first = {"timeout": "1s", "expires": "1s", "deadline": "1s", "max_attempts": 1, "tags": {"a": "1", "b": "1"}}
    second = {"timeout": "2s", "expires": "3s", "deadline": "4s", "max_attempts": 5, "tags": {"b": "2"}}
    options = job_with(app, {}, first, second).options
    assert (options.timeout_us, options.expires_us, options.deadline_us) == (2 * SECOND, 3 * SECOND, 4 * SECOND)
    assert (options.max_attempts, options.tags) == (5, {"a": "1", "b": "2"})


@pytest.mark.parametrize("limit", ["expires", "deadline"])
def test_expiry_or_deadline_of_a_job_must_be_longer_than_its_delay(app, limit):
    job_with(app, {}, {"delay": "10s"}, {limit: "11s"})
    for calls in ([{"delay": "10s"}, {limit: "10s"}], [{limit: "10s"}, {"delay": "10s"}]):
        with pytest.raises(UsageError, match="longer than the option delay"):
            job_with(app, {}, *calls)


@pytest.mark.parametrize("conflict", [{"debounce": "1s"}, {"rerun": True}, {"on_conflict": "replace"}])
def test_order_key_cannot_be_combined_with_debounce_rerun_or_replace(app, conflict):
    """These options modify the existing job when a duplicate is enqueued."""
    for task, call in (({"order": "{n}"}, conflict), (conflict, {"order": "{n}"})):
        with pytest.raises(UsageError, match="order cannot be combined"):
            job_with(app, {"unique": "{n}", **task}, call)
