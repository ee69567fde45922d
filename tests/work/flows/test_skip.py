"""Test `flows.skip`, which ends a sleep or the timeout of a wait ahead of time."""

import asyncio
from typing import Any

import pytest

from relet import App, AsyncFlow, Flow, Job
from relet.errors import NotFound, Refused
from relet.testing import Harness
from tests.work.flows.conftest import postgres_in_ci


def test_skipping_a_sleep_ends_only_that_sleep_and_records_who_skipped_it(app: App, t: Harness):
    @app.task
    def drip(flow: Flow) -> None:
        for day in ("first", "second"):
            flow.sleep("30d", key=day)

    job = drip.enqueue()
    t.run_until_idle()
    app.flows.skip(job.id, "sleep[first]", by="ann")
    t.run_until_idle()
    first, second = app.flows.show(job.id).steps
    assert (first.state, first.detail[:14], second.state) == ("succeeded", "skipped by ann", "waiting")
    app.flows.skip(job.id, "sleep")  # Only one sleep is open, so its key may be left out.
    t.run_until_idle()
    assert (job.state, len(app.audit(act="flows.skip"))) == ("succeeded", 2)


@pytest.mark.parametrize("method", ["wait_for", "first", "each"])
def test_skipped_wait_acts_as_a_timeout_and_ignores_a_later_event(app: App, t: Harness, method: str):
    @app.task
    def asks(flow: Flow) -> list[Any]:
        if method == "each":
            return [value for _, value in flow.each("paid", idle="7d")]
        if method == "first":
            return [*filter(None, [flow.first({"cancelled": bool, "paid": bool}, timeout="7d")])]
        return [*filter(None, [flow.wait_for("paid", timeout="7d")])]

    job = asks.enqueue()
    t.run_until_idle()
    app.flows.skip(job.id, "paid")
    t.advance("1s")
    app.emit("paid")
    t.run_until_idle()
    assert job.result(0) == []


def test_only_a_pending_sleep_or_a_wait_with_a_timeout_can_be_skipped(app: App, t: Harness):
    @app.task
    async def asks(flow: AsyncFlow) -> None:
        await flow.step(list, name="read")
        await flow.sleep(0, key="over")
        await asyncio.gather(flow.wait_for("paid"), flow.sleep("1d", key=1), flow.sleep("1d", key=2))

    job = asks.enqueue()
    with pytest.raises(Refused, match="no recorded steps"):
        app.flows.skip(job.id, "sleep")
    t.run_until_idle()
    for step, error, message in (
        ("read", Refused, "neither a sleep nor a wait"),
        ("paid", Refused, "no timeout"),
        ("sleep[over]", Refused, "already ended"),
        ("sleep", NotFound, r"more than one .* sleep\[1\], sleep\[2\]"),
        ("slepe", NotFound, "no unfinished step named 'slepe'"),
    ):
        with pytest.raises(error, match=message):
            app.flows.skip(job.id, step)
    job.cancel()
    with pytest.raises(Refused, match="has ended"):
        app.flows.skip(job.id, "sleep[1]")


@pytest.mark.slow
def test_running_flow_wakes_up_when_an_operator_skips_its_sleep(app: App, t: Harness):
    @app.task
    async def busy(flow: AsyncFlow) -> None:
        slept = asyncio.Event()

        async def skip_and_wait() -> None:
            await asyncio.to_thread(app.flows.skip, flow.job_id, "sleep")
            await asyncio.wait_for(slept.wait(), 20)

        async def work() -> None:
            await flow.now()  # This record is written no earlier than the sleep's.
            await flow.step(skip_and_wait, retry=1)

        async def sleep() -> None:
            await flow.sleep("30d")
            slept.set()

        await asyncio.gather(sleep(), work())

    job = busy.enqueue()
    t.run_until_idle()
    assert job.state == "succeeded"


@pytest.mark.slow
@postgres_in_ci
def test_flow_survives_a_crash_while_an_operator_skips_its_waiting_steps(
    app: App, t: Harness, monkeypatch: pytest.MonkeyPatch
):
    @app.task
    def drip(flow: Flow) -> object:
        flow.sleep("30d")
        return [flow.wait_for("paid", timeout="7d")]

    def skip_instead_of_waiting() -> bool:
        (waiting,) = app.flows.list()
        app.flows.skip(waiting.id, waiting.open_steps[0].label)
        return True

    def check(job: Job[object]) -> None:
        assert job.state == "cancelled" or job.result(0) == [None]

    monkeypatch.setattr(t, "_skip_ahead", skip_instead_of_waiting)
    assert t.crash_everywhere(drip, check=check) > 20
