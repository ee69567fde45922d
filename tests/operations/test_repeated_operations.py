"""Repeating an operation replaces its earlier settings, reverting one keeps the others, and a job's copy keeps its
options.
"""

import json
from collections.abc import Iterator
from typing import Literal

import pytest

from relet import App
from tests.operations.shop import make_shop


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with make_shop(shared_url) as app:
        yield app


def test_schedule_that_is_both_paused_and_disabled_must_be_both_resumed_and_enabled(app: App):
    schedule = app.schedules.upsert_by_name("s", "charge", {"customer": "ann"}, every="1h")
    for first, left, second in (
        (schedule.enable, "paused", schedule.resume),
        (schedule.resume, "disabled", schedule.enable),
    ):
        schedule.pause()
        schedule.disable()
        assert first()
        assert schedule.status().state == left
        assert second()


def test_pausing_a_customer_again_replaces_the_end_time_of_the_earlier_pause(app: App):
    app.customers.hold("ann", until="1h")
    assert app.customers.hold("ann").until is None
    assert app.customers.hold("ann", until="2h").until is not None


def test_resumed_customer_can_be_paused_again(app: App):
    app.customers.hold("ann")
    app.customers.resume("ann")
    app.customers.hold("ann")
    assert [hold.value for hold in app.customers.holds()] == ["ann"]


@pytest.mark.parametrize("on_dead", ["hold", "continue"])
def test_copy_of_an_ordered_job_keeps_its_order_on_dead_option(app: App, on_dead: Literal["hold", "continue"]):
    job = app.enqueue_by_name("charge", {"customer": "ann"}, order="ann", order_on_dead=on_dead)
    job.cancel()
    copy = app.jobs.again(job.id)
    with app._shared_store.use() as store:
        row = store.insights.job(copy.id.bytes)
    assert row is not None
    assert json.loads(row.options).get("order_continues", False) is (on_dead == "continue")
