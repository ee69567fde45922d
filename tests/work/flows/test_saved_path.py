"""Test that a flow whose replay leaves its saved steps is held, and that harmless changes go through."""

import asyncio
from functools import partial

import pytest

from relet import App, AsyncFlow, Cancel, Flow, Reject
from relet.testing import Harness
from tests.support.flow_check import check_flows
from tests.work.flows.conftest import one_engine


class Shop:
    """Tasks that note their calls, and a flow whose code a test can replace."""

    def __init__(self, app: App, t: Harness) -> None:
        self.app, self.t = app, t
        self.done: list[str] = []
        self.charge, self.pay = self._task("charge", str), self._task("pay", str)
        self.mail, self.invoice, self.ship = (self._task(name, None) for name in ("mail", "invoice", "ship"))
        self.refund = self._task("refund", None)

    def _task(self, name: str, result: type | None):
        def run(item: str = ""):
            self.done.append(f"{name} {item}".strip())
            return result and result()

        run.__name__, run.__annotations__["return"] = name, result
        return self.app.task(name=name)(run)

    def deploy(self, code, version: int = 1):
        def order(flow: Flow):
            return code(flow)

        self.app.tasks.pop("order", None)
        return self.app.task(name="order", version=version)(order)

    def begin(self, code):
        job = self.deploy(code).enqueue()
        self.t.run_until_idle()
        return job

    def hold_of(self, job) -> str:
        self.t.play("1d")
        assert (job.state, job.info().attempts) == ("dead", 1)
        assert "FlowHeld" in job.info().error
        return job.info().error


@pytest.fixture
def shop(app: App, t: Harness) -> Shop:
    return Shop(app, t)


def test_changed_condition_holds_the_flow_until_the_data_is_back(app: App, t: Harness, shop: Shop):
    is_business = []

    def order(flow):
        flow.step((shop.invoice if is_business else shop.charge).call())
        flow.sleep("1h")
        flow.step(shop.ship.call())

    job = shop.begin(order)
    is_business.append(True)
    assert "would begin invoice, but has not reached charge" in next(iter(check_flows(app))).held
    assert "the flow reads something outside a step" in shop.hold_of(job)
    is_business.clear()
    app.dead.retry(job.id)
    t.run_until_idle()
    assert (job.state, shop.done) == ("succeeded", ["charge", "ship"])


@one_engine
@pytest.mark.parametrize("ending", [None, Reject("too small"), Cancel("too small"), "again"])
def test_flow_that_would_end_before_its_saved_steps_is_held_and_not_undone(shop: Shop, ending):
    def before(flow):
        flow.step(shop.charge.call(), undo=shop.refund)
        flow.sleep("1h")

    def after(flow):
        if isinstance(ending, Exception):
            raise ending
        return flow.again() if ending else None

    job = shop.begin(before)
    shop.deploy(after)
    assert "has not reached charge" in shop.hold_of(job)
    assert shop.done == ["charge"]


@one_engine
def test_higher_version_does_not_excuse_an_undo_or_its_cleanup(shop: Shop):
    def order(flow, is_strict=False):
        try:
            flow.step(shop.charge.call(), undo=shop.refund)
            if is_strict:
                raise Reject("too small")
            flow.sleep("1h")
        finally:
            flow.step(shop.mail.call())

    job = shop.begin(order)
    shop.deploy(partial(order, is_strict=True), version=2)
    assert "would give up (Reject: too small)" in shop.hold_of(job)
    assert shop.done == ["charge"]


ADDED = {
    "step": lambda flow, shop: flow.step(shop.mail.call()),
    "lambda": lambda flow, shop: flow.step(lambda: shop.done.append("mail"), name="new"),
    "child": lambda flow, shop: flow.run(shop.mail.call()),
    "children": lambda flow, shop: flow.run_all({"a": shop.mail.call()}),
    "call": lambda _flow, shop: shop.mail(),
    "enqueue": lambda _flow, shop: shop.mail.enqueue(),
    "sleep first": lambda flow, shop: (flow.now(), flow.sleep("1m", key="new"), flow.step(shop.mail.call())),
}


@pytest.mark.parametrize("added", ADDED)
def test_added_step_without_a_result_runs_once(app: App, t: Harness, shop: Shop, added: str):
    def order(flow, add=lambda *_: None):
        add(flow, shop)
        flow.step(shop.charge.call())
        flow.sleep("1h")
        flow.sleep("1h", key="more")
        flow.step(shop.ship.call())

    job = shop.begin(order)
    shop.deploy(partial(order, add=ADDED[added]))
    (checked,) = check_flows(app)
    assert (checked.ok, bool(checked.added), shop.done) == (True, True, ["charge"])
    t.play("1d")
    assert (job.state, shop.done) == ("succeeded", ["charge", "mail", "ship"])


@one_engine
def test_added_step_in_a_concurrent_branch_runs_once(app: App, t: Harness, shop: Shop):
    is_deployed = []

    @app.task
    async def order(flow: AsyncFlow) -> None:
        async def pay() -> None:
            if is_deployed:
                await flow.step(shop.mail.call())
            await flow.step(shop.charge.call())
            await flow.sleep("1h", key="pay")

        await asyncio.gather(pay(), flow.sleep("2h"))

    job = order.enqueue()
    t.run_until_idle()
    is_deployed.append(True)
    t.play("1d")
    assert (job.state, shop.done) == ("succeeded", ["charge", "mail"])


@one_engine
def test_added_step_holds_the_flow_if_an_unfinished_step_has_moved_ahead(app: App, shop: Shop):
    """A trial passes only over new calls. One that has begun may already have had its effect."""
    errors = [OSError()]

    @app.task
    def notify() -> None:
        if errors:
            raise errors.pop()
        shop.done.append("notify")

    def before(flow):
        flow.step(shop.charge.call())
        flow.step(notify.call())

    def after(flow):
        flow.step(shop.mail.call())
        flow.step(notify.call())
        flow.step(shop.charge.call())

    job = shop.begin(before)
    shop.deploy(after)
    assert "would begin mail, but has not reached charge" in shop.hold_of(job)
    assert shop.done == ["charge"]


@one_engine
def test_added_step_that_fails_undoes_nothing(app: App, shop: Shop):
    @app.task
    def check_fraud() -> None:
        raise Reject("suspicious")

    def order(flow, is_checked=False):
        if is_checked:
            flow.step(check_fraud.call())
        flow.step(shop.charge.call(), undo=shop.refund)
        flow.sleep("1h")

    job = shop.begin(order)
    shop.deploy(partial(order, is_checked=True))
    assert "would give up (StepFailed" in shop.hold_of(job)
    assert shop.done == ["charge"]


def test_allowance_lets_in_one_step_whereas_a_higher_version_excuses_nothing(app: App, t: Harness, shop: Shop):
    flags = []

    def order(flow):
        if "allowed" in flags:
            flow.allow_change("pay")
        if "pay" in flags:
            flow.step(shop.pay.call("deposit"))
        flow.step((shop.invoice if "invoice" in flags else shop.charge).call())
        flow.sleep("1h")
        flow.sleep("7d", key="survey")

    job = shop.begin(order)
    flags.append("pay")
    shop.deploy(order, version=2)
    assert "would begin pay" in shop.hold_of(job)
    flags.append("allowed")
    app.dead.retry(job.id)
    t.run_until_idle()
    assert (job.state, shop.done) == ("scheduled", ["charge", "pay deposit"])

    flags.append("invoice")
    app.jobs.snooze(job.id)
    assert "would begin invoice" in shop.hold_of(job)


@one_engine
@pytest.mark.parametrize("change", ["name", "direct call", "removed task"])
def test_allowance_does_not_excuse_the_same_call(app: App, shop: Shop, change: str):
    def before(flow):
        _ = shop.charge("7") if change == "direct call" else flow.step(shop.charge.call("7"))
        flow.sleep("1h")

    def after(flow):
        for name in ("charge", "call:charge", "other"):
            flow.allow_change(name)
        flow.step((shop.pay if change == "removed task" else shop.charge).call("7"), name="other")
        flow.sleep("1h")

    job = shop.begin(before)
    if change == "removed task":
        del app.tasks["charge"]
    shop.deploy(after, version=2)
    assert "allow_change" not in shop.hold_of(job)
    assert shop.done == ["charge 7"]


@one_engine
def test_key_that_a_deploy_has_moved_repeats_nothing(shop: Shop):
    job = shop.begin(lambda flow: (flow.step(shop.mail.call("coupon")), flow.sleep("1h")))
    shop.deploy(
        lambda flow: (
            flow.step(shop.mail.call("verify")),
            flow.step(shop.mail.call("coupon"), key="c"),
            flow.sleep("1h"),
        )
    )
    assert "has saved the same call as mail" in shop.hold_of(job)
    assert shop.done == ["mail coupon"]


BY_POSITION = {
    "step": lambda flow, shop, n, item: flow.step(shop.pay.call(item), key=n),
    "prefix": lambda flow, shop, n, item: flow.under(f"item-{n + 1}").step(shop.pay.call(item), key="pay"),
    "run": lambda flow, shop, n, item: flow.run(shop.pay.call(item), key=n),
    "start": lambda flow, shop, n, item: flow.start(shop.pay.call(item), key=n),
    "lambda": lambda flow, shop, n, item: flow.step(lambda: shop.pay(item), name="pay", key=n),
    "partial": lambda flow, shop, n, item: flow.step(partial(shop.pay.fn, item), key=n),
}


@pytest.mark.parametrize("how", BY_POSITION)
def test_loop_over_a_shrinking_list_skips_no_item(shop: Shop, how: str):
    def pay_all(flow):
        for n, item in enumerate(item for item in "abc" if f"pay {item}" not in shop.done):
            BY_POSITION[how](flow, shop, n, item)
            flow.sleep("1h", key=n)

    assert "is keyed by its position" in shop.hold_of(shop.begin(pay_all))
    assert shop.done == ["pay a"]


@one_engine
@pytest.mark.parametrize("key", ["first", 7, "turn", "allowed"])
def test_step_may_get_other_arguments_unless_its_position_could_have_shifted(app: App, t: Harness, shop: Shop, key):
    tokens = iter("abcdef")

    def order(flow):
        scope = next(flow.each("message"))[0] if key == "turn" else flow.under(0 if key == "allowed" else key)
        if key == "allowed":
            flow.allow_change("pay")
        scope.step(shop.pay.call(next(tokens)))
        flow.sleep("1h")

    job = shop.begin(order)
    app.emit("message")
    t.run_until_idle()
    t.play("1d")
    assert (job.state, len(shop.done)) == ("succeeded", 1)


@one_engine
def test_order_of_a_dictionary_and_a_new_hash_key_change_no_call(app: App, t: Harness):
    sent, regions = [], [1, 2]

    @app.task
    def report(quota: dict[int, int]) -> None:
        sent.append(quota)

    @app.task
    def weekly(flow: Flow) -> None:
        flow.step(report.call(dict.fromkeys(regions, 5)), key=0)
        report(dict.fromkeys(regions, 6))
        flow.sleep("1h")

    job = weekly.enqueue()
    t.run_until_idle()
    regions.reverse()
    app.settings = app.settings.override({"hash_key": "k" * 43 + "="})
    t.play("1d")
    assert (job.state, len(sent)) == ("succeeded", 2)


def test_retry_continues_although_a_handler_has_saved_a_later_step(app: App, t: Harness, shop: Shop):
    bugs = [TypeError]

    @app.task(retry=1)
    def pack() -> None:
        if bugs:
            raise bugs.pop()

    def order(flow):
        try:
            flow.run(pack.call())
        except Exception:
            flow.step(shop.mail.call("alert"))
            raise
        flow.step(shop.charge.call())

    job = shop.begin(order)
    app.dead.retry_from(job.id, "mail")
    t.run_until_idle()
    assert (job.state, shop.done) == ("succeeded", ["mail alert", "charge"])
