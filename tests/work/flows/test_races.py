"""Test what happens to the loser of a race in an async flow, and to timeouts of the event loop."""

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any
from uuid import UUID

import pytest

from relet import App, AsyncFlow, Flow, Job
from relet.testing import Harness
from tests.work.flows.conftest import one_engine
from tests.work.flows.queries import row, steps


async def race(*calls: Awaitable[Any]) -> None:
    _, losers = await asyncio.wait(map(asyncio.ensure_future, calls), return_when=asyncio.FIRST_COMPLETED)
    for loser in losers:
        loser.cancel()


def child_of(app: App, job: Job[Any]) -> Job[Any]:
    (child_id,) = (step.child_id for step in steps(app, job).values() if step.child_id is not None)
    return app.job(UUID(bytes=child_id))


def messages(job: Job[Any]) -> list[str]:
    return [line.message for line in job.logs]


@one_engine
@pytest.mark.parametrize("has_other_branch", [False, True])
def test_flow_fails_if_an_asyncio_timeout_cancels_one_of_its_steps(app: App, t: Harness, has_other_branch: bool):
    continued = list[bool]()

    async def hang() -> None:
        await asyncio.Event().wait()

    async def impatient(flow: AsyncFlow) -> None:
        with suppress(Exception):
            # The step never ends, so the timer always fires first.
            async with asyncio.timeout(0.01):  # relet: ok
                await flow.step(hang)
        continued.append(True)

    @app.task(retry=1)
    async def order(flow: AsyncFlow) -> None:
        await (asyncio.gather(impatient(flow), flow.sleep("1d")) if has_other_branch else impatient(flow))

    job = order.enqueue()
    t.run_until_idle()
    assert (job.state, continued) == ("dead", [])
    assert "cancelled by something that is not recorded, such as asyncio.timeout" in str(row(app, job).error)


@one_engine
@pytest.mark.parametrize("function", ["wait", "as_completed"])
def test_flow_always_fails_when_asyncio_wait_times_out(app: App, t: Harness, function: str):
    continued = list[bool]()

    @app.task(retry=1)
    async def order(flow: AsyncFlow) -> None:
        started = asyncio.Event()

        async def step() -> None:
            started.set()
            for _ in range(20):  # A timeout of zero passes within a few iterations of the event loop.
                await asyncio.sleep(0)

        tasks = [asyncio.ensure_future(flow.step(step))]
        await started.wait()
        with suppress(Exception):
            await (
                asyncio.wait(tasks, timeout=0) if function == "wait" else next(asyncio.as_completed(tasks, timeout=0))
            )
        continued.append(True)

    job = order.enqueue()
    t.run_until_idle()
    assert (job.state, continued) == ("dead", [])
    assert "The timeout of asyncio.wait or asyncio.as_completed has passed" in str(row(app, job).error)


@one_engine
@pytest.mark.parametrize("waits_inside_timeout", [True, False])
def test_flow_is_held_when_it_waits_for_an_event_inside_asyncio_timeout(
    app: App, t: Harness, waits_inside_timeout: bool
):
    @app.task
    async def order(flow: AsyncFlow) -> None:
        async with asyncio.timeout(3600):  # relet: ok
            await (flow.wait_for("approved") if waits_inside_timeout else flow.now())
        await flow.sleep("1d")

    job = order.enqueue()
    t.run_until_idle()
    assert job.state == ("dead" if waits_inside_timeout else "scheduled")
    assert ("would then never fire" in str(row(app, job).error)) == waits_inside_timeout


def test_cancelling_a_parallel_branch_cancels_its_child_job_if_that_has_not_started(app: App, t: Harness):
    shipped = list[str]()

    @app.task
    def ship() -> None:
        shipped.append("parcel")

    @app.task
    async def order(flow: AsyncFlow) -> None:
        await race(flow.run(ship.options(delay="1h").call()), flow.wait_for("withdrawn"))
        await flow.sleep("1d")

    job = order.enqueue()
    t.run_until_idle()
    child = child_of(app, job)
    app.emit("withdrawn")
    t.run_until_idle()
    assert (job.state, child.state) == ("scheduled", "cancelled")

    t.run_until_idle(skip_ahead=True)  # The replay after the sleep must not enqueue the child job again.
    assert (job.state, shipped, messages(job)) == ("succeeded", [], [])


def test_cancelling_a_parallel_branch_does_not_stop_its_running_child_job(app: App, t: Harness):
    @app.task
    def ship(flow: Flow) -> None:
        flow.sleep("1h")

    @app.task
    async def order(flow: AsyncFlow) -> None:
        await race(flow.run(ship.call()), flow.wait_for("withdrawn"))

    job = order.enqueue()
    t.run_until_idle()
    child = child_of(app, job)
    app.emit("withdrawn")
    t.run_until_idle(skip_ahead=True)
    assert (job.state, child.state) == ("succeeded", "succeeded")
    (warning,) = messages(job)
    assert "had already started when the flow cancelled their branches" in warning
    assert str(child.id) in warning
