"""Test what the check before a deploy says about flows that give up, and compare it with what they then do."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from relet import App, AsyncFlow, Cancel, Flow, Reject, Retry, StepFailed
from relet.testing import Harness
from tests.support.flow_check import check_flows
from tests.work.flows.conftest import one_engine


class Payments:
    """The tasks that the flows of these tests call."""

    def __init__(self, app: App) -> None:
        self.refunds: list[int] = []

        @app.task(name="charge")
        def charge() -> int:
            return 7

        @app.task(name="refund")
        def refund(receipt: int) -> None:
            self.refunds.append(receipt)

        @app.task(name="fail", retry=1)
        def fail(is_bug: bool = False) -> None:
            raise TypeError if is_bug else KeyError

        @app.task(name="ship", retry=Retry(5, "fixed", first="1h"))
        def ship() -> None:
            raise ConnectionError

        self.charge, self.refund, self.fail, self.ship = charge, refund, fail, ship

    def pay(self, flow: Any) -> Any:
        return flow.step(self.charge.call(), undo=self.refund)


@pytest.fixture
def shop(app: App) -> Payments:
    return Payments(app)


WAITS: dict[str, Callable[[Flow, Payments], object]] = {
    "ship": lambda flow, shop: flow.step(shop.ship.call()),
    "approved": lambda flow, _shop: flow.wait_for("approved"),
    "child": lambda flow, shop: flow.run(shop.charge.options(delay="1d").call(), name="child"),
    "sleep": lambda flow, _shop: flow.sleep("1d"),
}
CHANGES = {"reject": "Reject", "cancel": "Cancel", "no except": "StepFailed", "other kind": "StepFailed"}


@pytest.mark.parametrize("wait", WAITS)
@pytest.mark.parametrize("change", CHANGES)
def test_check_fails_for_code_that_gives_up_before_saved_steps(
    app: App, t: Harness, shop: Payments, change: str, wait: str
):
    deployed = ""

    @app.task
    def order(flow: Flow) -> None:
        if deployed == "reject":
            raise Reject("too large")
        shop.pay(flow)
        if deployed == "cancel":
            raise Cancel("not wanted")
        try:
            flow.step(shop.fail.call())
        except StepFailed as failed:
            if deployed == "no except" or failed.kind != ("Missing" if deployed == "other kind" else "KeyError"):
                raise
        WAITS[wait](flow, shop)

    job = order.enqueue()
    t.run_until_idle()
    assert [(result.ok, result.gives_up, result.undone) for result in check_flows(app)] == [(True, "", ())]
    deployed = change
    (result,) = check_flows(app)
    assert (result.ok, result.gives_up_early, result.undone, result.stranded) == (False, True, ("charge",), ())
    assert (result.gives_up.partition(":")[0], result.unused[-1]) == (CHANGES[change], wait)

    app.jobs.snooze(job.id)
    t.run_until_idle()
    assert (job.state, shop.refunds) == ("dead", [])
    assert "FlowHeld: This flow would give up" in app.dead.get(job.id).error


@one_engine
def test_check_sees_a_rejection_behind_a_cleanup_step(app: App, t: Harness, shop: Payments):
    is_deployed = False

    @app.task
    def order(flow: Flow) -> None:
        try:
            shop.pay(flow)
            if is_deployed:
                raise Reject("too large")
            flow.wait_for("approved")
        finally:
            flow.step(list, name="unlock")

    order.enqueue()
    t.run_until_idle()
    is_deployed = True
    assert [(one.gives_up_early, one.undone, one.stranded) for one in check_flows(app)] == [(True, ("charge",), ())]


@one_engine
@pytest.mark.parametrize("rejected", ["first", "second"])
def test_check_fails_if_one_branch_gives_up_early(app: App, t: Harness, shop: Payments, rejected: str):
    forbidden: list[str] = []

    @app.task
    async def order(flow: AsyncFlow) -> None:
        async def approve(item: str) -> None:
            if item in forbidden:
                raise Reject(item)
            await flow.wait_for(item)

        await shop.pay(flow)
        await asyncio.gather(approve("first"), approve("second"))

    order.enqueue()
    t.run_until_idle()
    forbidden.append(rejected)
    assert [(one.gives_up_early, one.undone, one.stranded) for one in check_flows(app)] == [(True, ("charge",), ())]


async def times_out(flow: AsyncFlow, _shop: Payments) -> None:
    await flow.wait_for("approved", timeout="1h")


async def first_times_out(flow: AsyncFlow, _shop: Payments) -> None:
    await flow.first({"approved": bool, "declined": bool}, timeout="1h")


async def loop_ends(flow: AsyncFlow, _shop: Payments) -> None:
    async for _ in flow.each("approved", idle="1h"):
        pass


async def catches_a_failure(flow: AsyncFlow, shop: Payments) -> None:
    with suppress(StepFailed):
        await flow.step(shop.fail.call())
    await times_out(flow, shop)


async def wins_a_race(flow: AsyncFlow, shop: Payments) -> None:
    branches = [asyncio.ensure_future(flow.sleep(delay, key=delay)) for delay in ("0s", "9d")]
    await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)
    branches[1].cancel()
    await times_out(flow, shop)


async def outlives_a_longer_branch(flow: AsyncFlow, shop: Payments) -> None:
    async def short() -> None:
        await times_out(flow, shop)
        raise Cancel("not approved")

    async def long() -> None:
        for key in range(3):
            await flow.step(list, key=key)
        await flow.run(shop.charge.options(delay="9d").call(), name="child")

    await asyncio.gather(short(), long())


@pytest.mark.parametrize(
    "shape", [times_out, first_times_out, loop_ends, catches_a_failure, wins_a_race, outlives_a_longer_branch]
)
def test_unchanged_flow_that_gives_up_at_a_timeout_passes(app: App, t: Harness, shop: Payments, shape: Any):
    @app.task
    async def order(flow: AsyncFlow) -> None:
        await shop.pay(flow)
        await shape(flow, shop)
        raise Cancel("not approved")

    order.enqueue()
    t.run_until_idle()
    assert [(one.ok, one.timed_out, one.undone) for one in check_flows(app)] == [(True, (), ())]
    t.advance("2h")
    (result,) = check_flows(app)
    assert (result.ok, result.gives_up, result.undone) == (True, "Cancel: not approved", ("charge",))
    assert result.timed_out[0].startswith("approved")
    t.run_until_idle()
    assert shop.refunds == [7]


@one_engine
@pytest.mark.parametrize("then", ["reminds", "returns", "has nothing to undo", "is extended"])
def test_wait_that_has_run_out_does_not_always_undo(app: App, t: Harness, shop: Payments, then: str):
    @app.task
    def order(flow: Flow) -> None:
        flow.step(shop.charge.call(), undo=None if then == "has nothing to undo" else shop.refund)
        flow.wait_for("approved", timeout="1h")
        if then == "reminds":
            flow.step(list, name="remind")
        if then != "returns":
            raise Cancel

    order.enqueue()
    t.run_until_idle()
    t.advance("2h")
    if then == "is extended":
        app.flows.extend("1d")
    timed_out = () if then == "is extended" else ("approved",)
    assert [(one.ok, one.timed_out, one.undone) for one in check_flows(app)] == [(True, timed_out, ())]


@one_engine
def test_giving_up_at_the_end_passes_although_a_finished_step_was_removed(app: App, t: Harness, shop: Payments):
    steps = ["old"]

    @app.task
    def order(flow: Flow) -> None:
        flow.allow_change("old")
        for name in steps:
            flow.step(list, name=name)
        shop.pay(flow)
        flow.sleep("1h")
        raise Reject

    order.enqueue()
    t.run_until_idle()
    t.advance("2h")
    steps.clear()
    assert [(one.ok, one.unused, one.timed_out) for one in check_flows(app)] == [(True, ("old",), ())]


@one_engine
def test_giving_up_because_of_a_defect_undoes_nothing(app: App, t: Harness, shop: Payments):
    caught: list[type[Exception]] = [StepFailed]

    @app.task
    def order(flow: Flow) -> None:
        shop.pay(flow)
        with suppress(*caught):
            flow.step(shop.fail.call(is_bug=True))
        flow.sleep("1h")

    job = order.enqueue()
    t.run_until_idle()
    caught.clear()
    assert [(one.gives_up_early, one.undone) for one in check_flows(app)] == [(True, ())]
    t.play("2h")
    assert (job.state, shop.refunds) == ("dead", [])
    assert [(one.ok, one.gives_up) for one in check_flows(app)] == [(True, "")]  # The dead flow blocks no later deploy.


@one_engine
def test_unchanged_flow_that_is_being_cancelled_passes(app: App, t: Harness, shop: Payments):
    seen: list[bool] = []

    def cancel_and_check() -> None:
        job.cancel()
        seen.extend(result.ok for result in check_flows(app))

    @app.task
    def order(flow: Flow) -> None:
        shop.pay(flow)
        flow.step(cancel_and_check)

    job = order.enqueue()
    t.run_until_idle()
    assert (seen, shop.refunds) == ([True], [7])
