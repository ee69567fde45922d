"""Test flows whose steps are postponed by an open circuit breaker."""

import asyncio
from typing import Any

import pytest

from relet import App, AsyncFlow, BreakerOpen, Flow, Snooze
from relet.testing import Harness


class Services:
    """Two services whose circuit breakers are open for a day."""

    def __init__(self, app: App, t: Harness) -> None:
        self.app = app
        self.t = t
        self.tries: list[str] = []
        for name in ("bank", "mail"):
            self.call(name)  # The first use creates the breaker.
            app.breakers.flush()
            app.breakers[name].open(until="1d")
        self.tries.clear()

    def call(self, name: str = "bank") -> str:
        self.tries.append(name)
        with self.app.breaker(name):
            return name

    def run_after(self, duration: str) -> None:
        self.t.advance(duration)
        self.t.run_until_idle()


@pytest.fixture
def services(app: App, t: Harness) -> Services:
    return Services(app, t)


@pytest.mark.parametrize("in_group", [False, True])
def test_closing_a_breaker_wakes_the_flow_whose_step_it_postponed(app: App, services: Services, in_group: bool):
    def charge() -> str:
        try:
            return services.call()
        except BreakerOpen as error:
            raise (BaseExceptionGroup("calls", [error]) if in_group else error) from None

    @app.task
    def pay(flow: Flow) -> str:
        return flow.step(charge)

    job = pay.enqueue()
    services.run_after("1s")
    assert "relet breakers close bank" in str(app.why(job.id))

    app.breakers["bank"].close()
    why = str(app.why(job.id))
    assert "breaker bank has closed" in why
    assert f"runs again at {app.jobs.list()[0].run_at:%Y-%m-%d %H:%M:%S}" in why
    services.run_after("5s")
    assert (job.state, services.tries) == ("succeeded", ["bank", "bank"])


def test_closing_a_breaker_wakes_the_undo_job_whose_step_it_postponed(app: App, services: Services):
    @app.task
    def reserve() -> int:
        return 1

    @app.task
    def refund(_reservation: int) -> None:
        services.call()

    @app.task
    def pay(flow: Flow) -> None:
        flow.step(reserve.call(), undo=refund)
        flow.sleep("30d")

    job = pay.enqueue()
    services.run_after("1s")
    job.cancel()
    services.run_after("1s")
    app.breakers["bank"].close()
    services.run_after("5s")
    assert services.tries == ["bank", "bank"]
    assert "It was undone" in str(app.why(job.id))


def test_woken_flow_keeps_waiting_for_its_sleep_and_for_another_open_breaker(app: App, services: Services):
    @app.task
    async def call(name: str) -> str:
        return services.call(name)

    @app.task
    async def pay(flow: AsyncFlow) -> Any:
        steps = [flow.step(call.call(name), key=name) for name in ("bank", "mail")]
        await asyncio.gather(*steps, flow.sleep("1h"))

    job = pay.enqueue()
    services.run_after("1s")
    for name in ("bank", "mail"):
        services.tries.clear()
        app.breakers[name].close()
        services.run_after("5s")
        assert (job.state, services.tries) == ("scheduled", [name])

    due = app.jobs.list()[0].run_at
    services.run_after("5s")
    assert app.jobs.list()[0].run_at == due
    services.run_after("1h")
    assert job.state == "succeeded"


def test_step_is_not_tried_if_its_breaker_opens_again_before_the_flow_resumes(app: App, services: Services):
    @app.task
    def pay(flow: Flow) -> str:
        return flow.step(services.call)

    job = pay.enqueue()
    services.run_after("1s")
    app.breakers["bank"].close()
    app.breakers["bank"].open(until="1d")
    services.run_after("5s")
    assert services.tries == ["bank"]

    app.breakers["bank"].close()
    services.run_after("5s")
    assert job.state == "succeeded"


def test_closing_a_breaker_does_not_shorten_the_snooze_of_a_step_that_caught_its_error(app: App, services: Services):
    def charge() -> str:
        try:
            return services.call()
        except BreakerOpen as error:
            raise Snooze("1h", error.reason) from None

    @app.task
    def pay(flow: Flow) -> str:
        return flow.step(charge)

    job = pay.enqueue()
    services.run_after("1s")
    app.breakers["bank"].close()
    services.run_after("5s")
    assert (job.state, services.tries) == ("scheduled", ["bank"])
