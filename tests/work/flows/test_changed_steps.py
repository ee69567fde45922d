"""Test what the check reports and what workers do when an edit disagrees with a finished step, and how to answer them."""

import asyncio
import html
import sys
from dataclasses import dataclass, make_dataclass
from functools import partial

import pydantic
import pytest
from starlette.testclient import TestClient

from relet import App, AsyncFlow, Flow, Reject
from relet.testing import Harness
from relet.work.flows.check import check
from tests.support.flow_check import check_flows, run_check
from tests.work.flows.conftest import one_engine
from tests.work.flows.test_saved_path import Shop, shop

__all__ = ["shop"]


def changes(app: App) -> list[tuple[str, str, str]]:
    """Return what the check reports for the only flow. It must pass exactly if that is nothing."""
    (checked,) = check_flows(app)
    assert checked.ok is not bool(checked.changes)
    return [(change["kind"], change["step"], change["allow"]) for change in checked.changes]


def problems(app: App) -> dict[str, str]:
    return {
        problem.key: f"{problem.what} {problem.next}" for problem in app.status().problems if "flow" in problem.kind
    }


CALLS = {
    "step": lambda flow, shop, euros: flow.step(shop.charge.call(euros)),
    "child": lambda flow, shop, euros: flow.run(shop.charge.call(euros)),
    "partial": lambda flow, shop, euros: flow.step(partial(shop.charge.fn, euros)),
    "lambda": lambda flow, shop, euros: flow.step(lambda: shop.charge(euros), name="charge"),
}


@pytest.mark.parametrize("call", CALLS)
def test_other_arguments_fail_the_check_and_are_named_once_by_status(app: App, t: Harness, shop: Shop, call: str):
    def order(flow, euros="200", allowed="nothing"):
        flow.allow_change(allowed)
        CALLS[call](flow, shop, euros)
        flow.sleep("1h")

    job = shop.begin(order)
    assert changes(app) == []
    shop.deploy(partial(order, euros="400", allowed="charge"))
    assert changes(app) == []
    shop.deploy(partial(order, euros="400"), version=2)
    assert changes(app) == [("arguments", "charge", "flow.allow_change('charge')")]
    assert problems(app) == {}

    other = shop.begin(order)
    shop.deploy(partial(order, euros="400"))
    t.play("2h")
    assert (job.state, other.state, shop.done) == ("succeeded", "succeeded", ["charge 200"] * 2)
    assert [*problems(app)] == ["flow_changed:order/charge"]
    t.advance("3d")
    assert problems(app) == {}


def test_corrected_arguments_of_a_step_that_has_not_acted_are_no_change(app: App, t: Harness, shop: Shop):
    @app.task(retry=100)
    def send(address: str) -> None:
        assert address == "right"

    def order(flow, address="wrong"):
        flow.step(send.call(address), key=0)
        flow.sleep("7d")

    job = shop.begin(order)
    shop.deploy(partial(order, address="right"))
    assert changes(app) == []
    t.play("1d")
    assert changes(app) == []
    t.play("7d")
    assert (job.state, problems(app)) == ("succeeded", {})


def test_step_that_a_condition_skips_holds_the_flow_until_the_old_limit_is_back(app: App, t: Harness):
    bills, limits = [], {1: 500, 2: 500}

    @app.task
    def deposit(euros: int) -> None:
        bills.append(euros)

    @app.task
    def booking(flow: Flow, due: int) -> None:
        if due >= limits[flow.version]:
            flow.step(deposit.call(200))
            due -= 200
        flow.sleep("1h")
        flow.step(partial(bills.append, due), name="balance")

    job = booking.enqueue(800)
    t.run_until_idle()
    limits[1] = 1000
    assert changes(app) == [("skipped", "deposit", "flow.allow_change('deposit')")]
    t.play("1d")
    letter = app.dead.get(job.id)
    assert (letter.reason, bills) == ("held", [200])
    assert (
        letter.hold_cause
        == "This flow would begin balance, but has not reached deposit, which an earlier run has saved."
    )
    assert "flow.version" in letter.remedy
    assert "allow_change" not in letter.remedy

    limits[1] = 500
    app.dead.retry(job.id)
    t.run_until_idle()
    assert (job.state, bills) == ("succeeded", [200, 600])


@one_engine
def test_deleted_step_is_a_question_for_the_check_but_holds_no_flow(app: App, t: Harness, shop: Shop):
    job = shop.begin(lambda flow: (flow.step(shop.mail.call()), flow.sleep("1h"), flow.step(shop.ship.call())))
    shop.deploy(lambda flow: (flow.allow_change("mail"), flow.sleep("1h"), flow.step(shop.ship.call())))
    assert changes(app) == []
    shop.deploy(lambda flow: (flow.sleep("1h"), flow.step(shop.ship.call())))
    assert changes(app) == [("skipped", "mail", "flow.allow_change('mail')")]
    t.play("1d")
    assert (job.state, shop.done) == ("succeeded", ["mail", "ship"])


@one_engine
def test_check_reports_a_deleted_branch_that_began_after_the_present_wait(app: App, t: Harness, shop: Shop):
    steps = [shop.mail]

    @app.task
    async def order(flow: AsyncFlow) -> None:
        await asyncio.gather(flow.wait_for("paid"), *(flow.step(step.call()) for step in steps))

    order.enqueue()
    t.run_until_idle()
    assert changes(app) == []
    steps.clear()
    assert changes(app) == [("skipped", "mail", "flow.allow_change('mail')")]


@one_engine
def test_deleted_last_step_needs_the_line_that_the_remedy_names(app: App, t: Harness, shop: Shop):
    job = shop.begin(lambda flow: (flow.step(shop.mail.call()), flow.sleep("1h")))
    shop.deploy(lambda _flow: None, version=2)
    assert "write flow.allow_change('mail') at the top" in shop.hold_of(job)
    shop.deploy(lambda flow: flow.allow_change("mail"))
    app.dead.retry(job.id)
    t.run_until_idle()
    assert job.state == "succeeded"


@pytest.mark.parametrize("has_gone_on", [False, True])
def test_received_answer_is_not_ignored(app: App, t: Harness, shop: Shop, has_gone_on: bool):
    def claim(flow, needs_approval=True):
        is_approved = not needs_approval or flow.wait_for("decision", bool)
        if has_gone_on:
            flow.sleep("1h")
        flow.step((shop.invoice if is_approved else shop.mail).call())

    job = shop.begin(claim)
    app.emit("decision", False)
    if has_gone_on:
        t.run_until_idle()
    shop.deploy(partial(claim, needs_approval=False), version=2)
    assert not check_flows(app)[0].ok
    error = shop.hold_of(job)
    assert ("has not reached decision" in error, "allow_change" in error, shop.done) == (True, False, [])


@one_engine
def test_step_added_before_the_present_wait_passes_the_check_unless_it_has_a_result(app: App, t: Harness, shop: Shop):
    def order(flow, added=None, allowed="nothing"):
        flow.allow_change(allowed)
        if added:
            flow.step(added.call())
        flow.sleep("1h")

    job = shop.begin(order)
    shop.deploy(partial(order, added=shop.mail))
    assert changes(app) == []
    shop.deploy(partial(order, added=shop.pay))
    assert changes(app) == [("added", "pay", "flow.allow_change('pay')")]
    shop.deploy(partial(order, added=shop.pay, allowed="pay"))
    assert changes(app) == []
    t.play("1d")
    assert (job.state, shop.done) == ("succeeded", ["pay"])


@one_engine
def test_check_reads_the_saved_results_behind_an_allowed_step(app: App, shop: Shop):
    shop.begin(lambda flow: (flow.step(shop.charge.call()), flow.sleep("1h")))
    shop.deploy(lambda flow: (flow.allow_change("pay"), flow.step(shop.pay.call()), flow.step(shop.charge.call())))
    assert check_flows(app)[0].ok
    del app.tasks["charge"]
    shop.charge = shop._task("charge", int)
    assert "expected int" in check_flows(app)[0].unfit[0]


@one_engine
def test_allowance_excuses_no_undo(shop: Shop):
    def after(flow):
        flow.allow_change("charge")
        raise Reject("too small")

    job = shop.begin(lambda flow: (flow.step(shop.charge.call(), undo=shop.refund), flow.sleep("1h")))
    shop.deploy(after)
    assert "would give up" in shop.hold_of(job)
    assert shop.done == ["charge"]


def model(**fields):
    return pydantic.create_model("Sale", **{name: (int, default) for name, default in fields.items()})


def record(**fields):
    return make_dataclass("Sale", [(name, int, default) for name, default in fields.items()])


def payout(app: App, shop: Shop, source: str, sale: type, allowed: str = "nothing"):
    """Return a flow that gets a sale from this source, and returns it a day later."""

    def settle() -> sale:
        return sale(cents=1000, fee=150)

    app.tasks.pop("settle", None)
    task = app.task(name="settle")(settle)

    def code(flow):
        flow.allow_change(allowed)
        saved = flow.wait_for("settle", sale) if source == "event" else getattr(flow, source)(task.call())
        flow.sleep("1h")
        return vars(saved)

    return shop.deploy(code)


@one_engine
@pytest.mark.parametrize("make", [model, record])
@pytest.mark.parametrize("source", ["step", "run", "event"])
def test_renamed_field_holds_the_flow_and_a_removed_one_fails_the_check(app: App, t: Harness, shop: Shop, make, source):
    job = payout(app, shop, source, make(cents=0, fee=0)).enqueue()
    t.run_until_idle()
    app.emit("settle", {"cents": 1000, "fee": 150, "sender_note": 1})
    t.run_until_idle()
    payout(app, shop, source, make(cents=0, fee=0, tax=0))
    assert changes(app) == []
    payout(app, shop, source, make(cents=0))
    assert changes(app) == [("field", "settle", "flow.allow_change('settle')")]
    payout(app, shop, source, make(cents=0, fee_cents=0), allowed="settle")
    assert changes(app) == []

    payout(app, shop, source, make(cents=0, fee_cents=0))
    assert "has the field fee, which this code drops, and lacks fee_cents" in shop.hold_of(job)
    assert "populate_by_name=True" in app.dead.get(job.id).remedy
    payout(app, shop, source, model(cents=0, fee_cents=pydantic.Field(0, alias="fee")))
    app.dead.retry(job.id)
    t.run_until_idle()
    assert job.result(0) == {"cents": 1000, "fee_cents": 150}


@dataclass
class Line:
    sku: str
    count: int = 1


@one_engine
def test_field_that_is_renamed_inside_a_list_holds_the_flow(shop: Shop):
    def old() -> list[dict[str, str | int]]:
        return [{"sku": "a", "count": 1}, {"sku": "b", "quantity": 5}]

    def new() -> list[Line]:
        raise AssertionError

    job = shop.begin(lambda flow: (flow.step(old, name="lines"), flow.sleep("1h")))
    shop.deploy(lambda flow: (flow.step(new, name="lines"), flow.sleep("1h")))
    assert "has the field [*].quantity, which this code drops, and lacks count" in shop.hold_of(job)


@one_engine
def test_check_shows_one_flow_for_equal_findings_and_the_safe_way_first(app: App, shop: Shop, capsys):
    def order(flow, text="old"):
        for user in ("ann", "bob"):
            flow.step(shop.mail.call(text), key=f"{user}{flow.job_id}")
        flow.sleep("1h")

    for _ in range(3):
        shop.begin(order)
    shop.deploy(partial(order, text="new"))
    assert run_check(app) == 6
    head, finding, _waits, safe, instead = capsys.readouterr().out.splitlines()
    assert (head.startswith("PROBLEM  order: 3 flows, such as"), "other arguments" in finding) == (True, True)
    assert ("flow.version" in safe, instead.endswith(": flow.allow_change('mail')")) == (True, True)


@one_engine
def test_check_advises_on_a_renamed_event_and_on_a_changed_type(app: App, t: Harness, shop: Shop, capsys):
    def loan(flow, decision=bool, signed="signed"):
        flow.wait_for("decided", decision)
        flow.wait_for(signed)

    shop.begin(loan)
    app.emit("decided", True)
    t.run_until_idle()
    shop.deploy(partial(loan, signed="contract.signed"))
    assert (run_check(app), "keep sending it under its old name" in capsys.readouterr().out) == (6, True)
    shop.deploy(partial(loan, decision=Line))
    assert (run_check(app), "restore its type" in capsys.readouterr().out) == (6, True)


def test_held_flow_shows_its_whole_remedy_everywhere(app: App, shop: Shop):
    job = shop.begin(lambda flow: (flow.step(shop.charge.call(), undo=shop.refund), flow.sleep("1h")))
    shop.deploy(lambda flow: flow.step(shop.invoice.call()))
    shop.hold_of(job)
    (letter,) = app.dead.list(reason="held")
    assert f"{letter.hold_cause} {letter.remedy} Only after that change:" in " ".join(app.why(job.id))
    ((key, text),) = problems(app).items()
    assert (key, "1 flow of order held" in text, "retry" in text) == ("flow_held:order", True, False)
    with TestClient(app.dashboard(open_to_all=True)) as site:
        page = html.unescape(site.get(f"/admin/workers/jobs/{job.id}").text)
        assert '<span class="under">held</span>' in site.get("/admin/workers/flows").text
    assert app.flows.show(job.id).flow.is_held
    assert f"<b>Before you retry it.</b> {letter.remedy}" in page
    assert "Retry with changed code" in page


@one_engine
def test_check_does_not_compare_the_arguments_of_one_round_with_the_steps_of_the_next(app: App, t: Harness, shop: Shop):
    is_checking = []

    @app.task
    def monthly(flow: Flow, month: int) -> None:
        flow.step(shop.charge.call(str(month)))
        flow.wait_for(f"next:{month}")
        flow.again(month + 1)

    def restart_meanwhile(frame, event, _):
        if event == "call" and frame.f_code.co_name == "_replay" and is_checking:
            is_checking.clear()
            app.emit("next:1")
            t.run_until_idle()

    monthly.enqueue(1)
    t.run_until_idle()
    is_checking.append(True)
    sys.setprofile(restart_meanwhile)
    try:
        assert [result.ok for result in check(app)] == [True]
    finally:
        sys.setprofile(None)
    assert shop.done == ["charge 1", "charge 2"]


@one_engine
@pytest.mark.parametrize("is_async", [False, True])
def test_check_does_not_make_an_effect_that_follows_the_last_step(app: App, t: Harness, tmp_path, is_async: bool):
    receipt, needs_approval = tmp_path / "receipt", [True]

    def order(flow: Flow) -> None:
        if needs_approval:
            flow.wait_for("approved")
        receipt.write_text("paid")

    async def async_order(flow: AsyncFlow) -> None:
        if needs_approval:
            await flow.wait_for("approved")
        receipt.write_text("paid")

    job = app.task(async_order if is_async else order).enqueue()
    t.run_until_idle()
    app.emit("approved")
    assert check_flows(app)[0].ok
    needs_approval.clear()
    assert "would end, but has not reached approved" in check_flows(app)[0].held
    assert not receipt.exists()
    needs_approval.append(True)
    t.run_until_idle()
    assert (job.state, receipt.exists()) == ("succeeded", True)


@pytest.mark.parametrize("how", ["step", "direct call", "enqueue"])
def test_step_that_a_changed_condition_adds_fails_the_check(app: App, t: Harness, how: str):
    edit = {"tiers": ["gold"], "allowed": "nothing"}

    @app.task(name="discount")
    def discount() -> None: ...

    def by_step(flow: Flow) -> None:
        flow.allow_change(edit["allowed"])
        if "silver" in edit["tiers"]:
            flow.step(discount.call())
        flow.wait_for("go")

    def by_call(flow: Flow) -> None:
        flow.allow_change(edit["allowed"])
        if "silver" in edit["tiers"]:
            discount()
        flow.wait_for("go")

    def by_enqueue(flow: Flow) -> None:
        flow.allow_change(edit["allowed"])
        if "silver" in edit["tiers"]:
            discount.enqueue()
        flow.wait_for("go")

    app.task({"step": by_step, "direct call": by_call, "enqueue": by_enqueue}[how]).enqueue()
    t.run_until_idle()
    assert changes(app) == []
    edit["tiers"].append("silver")
    ((kind, _, allow),) = changes(app)
    assert kind == "branch"
    edit["allowed"] = allow.split("'")[1]
    assert changes(app) == []


@dataclass
class Settings:
    instalments: int = 3
    unrelated: int = 0


class Stripe:
    calls = 0

    def pay(self, _cents: int) -> None:
        self.calls += 1


class Adyen(Stripe): ...


FEE = 10
SETTINGS = Settings()
GATEWAY = Stripe()


@pytest.mark.parametrize(
    ("name", "value", "is_change"),
    [
        ("FEE", 20, True),
        ("SETTINGS", Settings(instalments=4), True),
        ("GATEWAY", Adyen(), True),
        ("SETTINGS", Settings(unrelated=1), False),
        ("GATEWAY", Stripe(), False),
    ],
)
def test_module_level_value_that_a_lambda_reads_fails_the_check_but_holds_no_flow(
    app: App, t: Harness, monkeypatch, name: str, value: object, is_change: bool
):
    @app.task
    def order(flow: Flow) -> None:
        flow.step(lambda: GATEWAY.pay(1200 // SETTINGS.instalments + FEE), name="pay", key=0)
        flow.sleep("1h")

    job = order.enqueue()
    t.run_until_idle()
    monkeypatch.setitem(globals(), name, value)
    assert changes(app) == [("arguments", "pay[0]", "flow.allow_change('pay')")] * is_change
    t.play("2h")
    assert job.state == "succeeded"
