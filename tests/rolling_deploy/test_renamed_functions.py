"""Test flows that resume on code in which a task's function has another name, while the task has kept its own."""

import asyncio
from collections.abc import Callable

import pytest

from relet import AsyncFlow, Context, Flow, Reject
from relet.errors import JobFailed
from tests.rolling_deploy.releases import Release
from tests.store.beds import Bed
from tests.support.flow_check import check_flows
from tests.support.units import DAY, HOUR
from tests.work.flows.conftest import one_engine

METHODS = {
    "step": lambda flow, call, **options: flow.step(call, **options),
    "run": lambda flow, call, **options: flow.run(call, **options),
    "run_all": lambda flow, call, **options: flow.run_all({"only": call}, **options)["only"],
    "start": lambda flow, call, **options: flow.start(call, **options),
}


class Shop:
    """An application whose one task, `shop.charge`, has another function name in each release."""

    def __init__(self, make_release: Callable[[], Release], bed: Bed) -> None:
        self._make_release = make_release
        self.bed = bed
        self.release: Release | None = None
        self.calls: list[tuple[int, str]] = []
        self.is_down = False

    def deploy(
        self,
        function_name: str,
        body: Callable,
        task_name: str = "shop.charge",
        allowed: tuple[str, ...] = (),
        **options,
    ) -> None:
        """Replace the worker with one whose flow runs `body(flow, charge)`, and then sleeps for a day."""

        def charge(ctx: Context, amount: int) -> int:
            self.calls.append((amount, ctx.idempotency_key))
            if self.is_down:
                raise ConnectionError
            return amount

        def order(flow: Flow) -> str:
            for name in allowed:
                flow.allow_change(name)
                flow.allow_change(f"start:{name}")
            result = body(flow, task)
            flow.sleep("1d")
            return str(result)

        async def async_order(flow: AsyncFlow) -> str:
            result = await body(flow, task)
            await flow.sleep("1d")
            return str(result)

        if self.release is not None:
            self.release.stop()
        self.release = self._make_release()
        charge.__name__ = function_name
        task = self.release.task(charge, task_name, retry=5, **options)
        self.order = self.release.task(async_order if asyncio.iscoroutinefunction(body) else order, "shop.order")
        self.release.start()

    def begin(self) -> None:
        self.job_id = self.order.enqueue().id
        self.work()

    def work(self, after_us: int = 0) -> None:
        self.release.work(after_us)
        for _ in range(3):  # Child jobs and undo jobs are released by maintenance.
            self.release.store.resolve_dependencies(100)
            self.release.store.continue_fan_out()
            self.release.store.deliver(100)
            self.release.work()

    def finish(self) -> str:
        self.work(HOUR)
        self.work(DAY)
        self.work(DAY)
        return self.release.app.job(self.job_id).result(0)

    def expect_hold(self) -> None:
        with pytest.raises(JobFailed, match="FlowHeld"):
            self.finish()

    def forget_naming(self) -> None:
        """Make the saved steps look as if Relet 0.8.0 had written them."""
        self.bed.rows("update relet.step set naming = null")

    @property
    def amounts(self) -> list[int]:
        return [amount for amount, _ in self.calls]


@pytest.fixture
def shop(release, bed) -> Shop:
    return Shop(release, bed)


@pytest.fixture(params=METHODS)
def method(request) -> Callable:
    return METHODS[request.param]


@pytest.mark.parametrize("is_from_earlier_release", [False, True])
def test_finished_step_is_not_repeated(shop, method, is_from_earlier_release):
    def body(flow, charge):
        return [method(flow, charge.call(amount), key=amount) for amount in (1, 2)]

    shop.deploy("charge", body)
    shop.begin()
    if is_from_earlier_release:
        shop.forget_naming()
    shop.deploy("charge_card", body)
    (checked,) = check_flows(shop.release.app)
    assert (checked.ok, checked.unused, checked.next_steps) == (True, (), ())
    assert [line.replace("start:", "") for line in checked.renamed] == ["charge (now charge_card)"]
    shop.finish()
    assert shop.amounts == [1, 2]


@pytest.mark.parametrize("is_from_earlier_release", [False, True])
def test_open_step_keeps_its_idempotency_key(shop, method, is_from_earlier_release):
    def body(flow, charge):
        return method(flow, charge.call(1))

    shop.is_down = True
    shop.deploy("charge", body)
    shop.begin()
    if is_from_earlier_release:
        shop.forget_naming()
    shop.is_down = False
    shop.deploy("charge_card", body)
    shop.finish()
    assert shop.calls == [shop.calls[0]] * 2


@one_engine
@pytest.mark.parametrize(
    ("task_name", "function_names"),
    [("shop.charge", ["charge_card", "charge"]), ("billing:charge-card", ["charge", "charge_card", "collect"])],
    ids=["rollback", "unrelated task name"],
)
def test_any_former_name_is_found(shop, method, task_name, function_names):
    def body(flow, charge):
        first = method(flow, charge.call(1), key=1)
        flow.sleep("1h", key="between")
        return first, method(flow, charge.call(2), key=2)

    shop.deploy(function_names[0], body, task_name)
    shop.begin()
    for name in function_names[1:]:
        shop.deploy(name, body, task_name)
        shop.work(HOUR)
    shop.finish()
    assert shop.amounts == [1, 2]


@one_engine
@pytest.mark.parametrize("is_open", [False, True])
def test_check_fails_if_a_step_of_an_earlier_release_cannot_be_told_from_a_named_one(shop, is_open):
    shop.is_down = is_open
    shop.deploy("charge", lambda flow, charge: flow.step(charge.call(1)), "billing.take_payment")
    shop.begin()
    shop.forget_naming()
    shop.deploy("charge_card", lambda flow, charge: flow.step(charge.call(1)), "billing.take_payment")
    (checked,) = check_flows(shop.release.app)
    assert not checked.ok
    assert checked.replaced if is_open else "would begin charge_card, but has not reached charge" in checked.held


def two_calls(method: Callable, *names: str | None) -> Callable:
    """Return a flow's code that makes a call for each name. The named call charges 10, and the unnamed one 1."""
    return lambda flow, charge: [method(flow, charge.call(10 if name else 1), name=name) for name in names]


@one_engine
@pytest.mark.parametrize("is_from_earlier_release", [False, True])
@pytest.mark.parametrize("names", [("deposit", None), (None, "deposit")])
def test_named_and_unnamed_call_keep_their_own_results(shop, method, names, is_from_earlier_release):
    shop.deploy("charge", two_calls(method, *names))
    shop.begin()
    if is_from_earlier_release:
        shop.forget_naming()
    shop.deploy("charge_card", two_calls(method, *names))
    result = shop.finish()
    assert shop.amounts == [10 if name else 1 for name in names]
    assert method is METHODS["start"] or result == str(shop.amounts)


@pytest.mark.parametrize("is_inserted_first", [True, False])
@pytest.mark.parametrize(
    ("saved", "inserted", "is_from_earlier_release"),
    [("charge", None, False), ("deposit", None, False), ("deposit", None, True), (None, "deposit", False)],
)
def test_inserted_call_does_not_take_the_result_of_another(
    shop, method, saved, inserted, is_from_earlier_release, is_inserted_first
):
    shop.deploy("charge_card", two_calls(method, saved))
    shop.begin()
    if is_from_earlier_release:
        shop.forget_naming()
    names = (inserted, saved) if is_inserted_first else (saved, inserted)
    shop.deploy("collect", two_calls(method, *names), allowed=(inserted or "collect",))
    shop.finish()
    assert sorted(shop.amounts) == [1, 10]


@one_engine
def test_step_that_a_named_call_has_reached_is_not_taken_again(shop, method):
    shop.deploy("charge", two_calls(method, None))
    shop.begin()
    shop.deploy("charge_card", two_calls(method, "charge", None))
    shop.expect_hold()
    assert shop.amounts == [1]


@one_engine
@pytest.mark.parametrize(
    "new_code",
    [
        lambda flow, charge: flow.start(charge.call(2)),
        lambda flow, charge: flow.step(charge.call(2), key="other"),
    ],
    ids=["start", "key"],
)
def test_another_kind_of_call_does_not_take_the_step(shop, new_code):
    shop.deploy("charge", lambda flow, charge: flow.step(charge.call(1)))
    shop.begin()
    shop.deploy("charge_card", new_code, allowed=("charge", "charge_card"))
    shop.finish()
    assert shop.amounts == [1, 2]


@one_engine
def test_step_of_another_task_is_not_taken(shop):
    shop.deploy("charge", two_calls(METHODS["step"], None))
    shop.begin()
    shop.deploy("charge_card", two_calls(METHODS["step"], None), "billing.charge")
    shop.expect_hold()
    assert shop.amounts == [1]


@one_engine
def test_neither_of_two_candidates_is_taken(shop):
    shop.deploy("charge", two_calls(METHODS["step"], None, "pay"))
    shop.begin()
    shop.bed.rows("update relet.step set naming = 2 where name = 'pay'")
    shop.deploy("collect", two_calls(METHODS["step"], None))
    shop.expect_hold()
    assert shop.amounts == [1, 10]


@one_engine
def test_concurrent_calls_find_their_steps(shop):
    async def body(flow, charge):
        named = flow.step(charge.call(10), name="deposit")
        return await asyncio.gather(flow.run(charge.call(1), key=1), named, flow.step(charge.call(2), key=2))

    shop.deploy("charge", body)
    shop.begin()
    shop.deploy("charge_card", body)
    assert (shop.finish(), sorted(shop.amounts)) == ("[1, 10, 2]", [1, 2, 10])


@one_engine
@pytest.mark.parametrize("options", [{}, {"queue": "refunds"}], ids=["step", "child job"])
def test_undo_in_progress_keeps_its_idempotency_key(shop, options):
    def deploy(name):
        def body(flow, refund):
            flow.step(pay.call(), undo=refund)
            raise Reject("out of stock")

        def pay() -> int:
            return 5

        shop.deploy(name, body, "shop.refund", **options)
        pay = shop.release.task(pay, "shop.pay")
        shop.release.stop()
        shop.release.start()

    shop.is_down = True
    deploy("refund")
    shop.begin()
    shop.is_down = False
    deploy("pay_back")
    shop.work(HOUR)
    assert shop.calls == [(5, shop.calls[0][1])] * 2
