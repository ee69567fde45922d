"""Test unfinished flows that resume on changed code, and the check that predicts their behaviour before a deploy."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

from relet import App, AsyncFlow, Flow, Job, Reject
from relet.records.flows import FlowCheck
from relet.testing import Harness
from relet.work.flows.check import check
from tests.store.beds import Bed
from tests.work.flows.conftest import one_engine
from tests.work.flows.shop import Shop

CHANGES: dict[str, tuple[str, dict[str, Any], bool]] = {
    "ab.c": ("abc", {"waits": ("sleep",)}, True),
    "ba.c": ("abc", {"waits": ("sleep",)}, True),
    "b.cx": ("abcx", {"waits": ("sleep",), "unused": ("a",)}, False),
    "abx.c": ("abxc", {"next_steps": ("x",), "unused": ("sleep",), "stranded": ("sleep",)}, False),
    "axb.c": ("abxc", {"added": ("x",), "waits": ("sleep",)}, True),
}


@one_engine
@pytest.mark.parametrize("new", CHANGES)
def test_unfinished_flow_tolerates_added_removed_and_reordered_steps(app: App, t: Harness, bed: Bed, new: str):
    code, done = ["ab.c"], list[str]()

    @app.task(name="letters")
    def letters(flow: Flow) -> None:
        for name in code[-1]:
            _ = flow.sleep("1d") if name == "." else flow.step(partial(done.append, name), name=name)

    job, (expected, found, ok) = letters.enqueue(), CHANGES[new]
    t.run_until_idle()
    code.append(new)
    before, (checked,) = bed.rows("select * from relet.step"), check(app)
    assert replace(checked, changes=()) == FlowCheck(job.id, "letters", ok, **found)
    assert (done, bed.rows("select * from relet.step")) == (["a", "b"], before)
    t.play("1d")
    assert ("".join(done), list(check(app))) == (expected, [])


@dataclass
class Grown:
    n: int
    note: str = "new"


def test_pre_deploy_check_verifies_saved_step_results_against_the_new_return_type(app: App, t: Harness):
    def old() -> dict[str, int]:
        return {"n": 1}

    def unfit() -> int:
        raise AssertionError

    def grown() -> Grown:
        raise AssertionError

    code: list[Any] = [old]

    @app.task
    async def reads(flow: AsyncFlow) -> str:
        value, _ = await asyncio.gather(flow.step(code[-1], name="old"), flow.sleep("1d"))
        return repr(value)

    job = reads.enqueue()
    t.run_until_idle()
    code.append(unfit)
    assert "expected int" in next(check(app)).error
    code.append(grown)
    assert next(check(app)).ok
    t.play("1d")
    assert job.result(0) == repr(Grown(1))


@one_engine
def test_pre_deploy_check_reports_removed_tasks_that_an_unfinished_flow_still_needs(app: App, t: Harness):
    Shop(app).order.enqueue()
    t.run_until_idle()
    for gone in ("refund", "order"):
        del app.tasks[gone]
        assert [one.unknown_tasks for one in check(app)] == [(gone,)]


@pytest.mark.slow
@pytest.mark.parametrize("gone_on", [False, True])
def test_deploy_can_change_the_type_of_event_that_a_flow_waits_for(app: App, t: Harness, gone_on: bool):
    """An event of the old type is skipped. If the flow has already used it, the flow fails instead."""
    code: list[Any] = [str]

    @app.task
    async def asks(flow: AsyncFlow) -> str:
        value, _ = await asyncio.gather(flow.wait_for("said", code[-1]), flow.sleep("1m", key="beside"))
        await flow.sleep("1d")
        return repr(value)

    job = asks.enqueue()
    t.play("1h")
    app.emit("said", "yes")
    if gone_on:
        t.play("1h")
    code.append(int)
    t.play("2d")
    app.emit("said", 7)
    if gone_on:
        assert "expected int" in app.dead.get(job.id).error
        code.pop()
        app.dead.retry(job.id)
    t.play("2d")
    assert job.result(0) == repr("yes" if gone_on else 7)


def echo(n: int) -> int:
    return n


WAITS: dict[str, Callable[[Flow, App], object]] = {
    "nothing": lambda _flow, _app: None,
    "approved": lambda flow, _app: flow.wait_for("approved"),
    "accepted": lambda flow, _app: flow.wait_for("accepted"),
    "sleep": lambda flow, _app: flow.sleep("1d"),
    "sleep[a]": lambda flow, _app: flow.sleep("1d", key="a"),
    "echo": lambda flow, app: flow.run(app.tasks["echo"].options(delay="1d").call(1)),
    "echo[a]": lambda flow, app: flow.run(app.tasks["echo"].options(delay="1d").call(1), key="a"),
    "now": lambda flow, _app: flow.now(),
    "now[a]": lambda flow, _app: flow.now(key="a"),
}


def changing_flow(app: App, code: list[str]) -> Job[None]:
    """Enqueue a flow that makes the call named by the last item of `code`, and then waits for the event "end"."""
    app.task(name="echo")(echo)

    @app.task(name="changing")
    def changing(flow: Flow) -> None:
        WAITS[code[-1]](flow, app)
        flow.wait_for("end")

    return changing.enqueue()


def both_ways(*pairs: tuple[str, str]) -> list[tuple[str, str]]:
    return [*pairs, *((new, old) for old, new in pairs)]


@one_engine
@pytest.mark.parametrize(("old", "new"), both_ways(("approved", "accepted"), ("sleep", "sleep[a]")))
def test_pre_deploy_check_warns_if_new_code_replaces_an_unfinished_flow_step(app: App, t: Harness, old: str, new: str):
    changing_flow(app, code := [old])
    t.run_until_idle()
    assert next(check(app)).ok
    code.append(new)
    (checked,) = check(app)
    assert (checked.ok, checked.stranded) == (False, (f"{old} (replaced by {new})",))


@pytest.mark.parametrize("removed", ["approved", "sleep"])
def test_deploy_check_detects_that_the_current_step_of_a_flow_was_removed(app: App, t: Harness, removed: str):
    job = changing_flow(app, code := [removed])
    t.run_until_idle()
    code.append("nothing")
    (checked,) = check(app)
    assert (checked.ok, checked.stranded[0].split()[0]) == (False, removed)
    app.jobs.snooze(job.id, "now")
    t.run_until_idle()
    assert next(check(app)).ok


@one_engine
@pytest.mark.parametrize("new", ["echo[a]", "nothing"])
def test_check_says_that_a_flow_would_be_held_without_its_running_child(app: App, t: Harness, new: str):
    changing_flow(app, code := ["echo"])
    t.run_until_idle()
    code.append(new)
    (checked,) = check(app)
    assert (checked.ok, "has not reached echo," in checked.held) == (False, True)


@one_engine
@pytest.mark.parametrize(("old", "new"), both_ways(("now", "now[a]"), ("sleep", "sleep[a]")))
def test_pre_deploy_check_warns_if_a_flow_would_repeat_a_finished_sleep(app: App, t: Harness, old: str, new: str):
    """The same applies to a saved reading of the clock."""
    changing_flow(app, code := [old])
    t.play("2d")
    code.append(new)
    (checked,) = check(app)
    assert (checked.ok, checked.replaced) == (False, (f"{old} (replaced by {new})",))
    code.append("nothing")
    assert next(check(app)).ok


@one_engine
def test_pre_deploy_check_reports_saved_step_results_with_incompatible_types(app: App, t: Harness):
    """The result must fit both the step and its undo task."""

    def as_text(n: str) -> str:
        return n

    def declare(name: str, fn: Callable[..., Any]) -> None:
        app.tasks.pop(name, None)
        app.task(name=name)(fn)

    @app.task
    def order(flow: Flow) -> None:
        flow.step(app.tasks["pay"].call(1), name="pay", undo=app.tasks["refund"])
        flow.sleep("1d")

    for name in ("pay", "refund"):
        declare(name, echo)
    order.enqueue()
    t.run_until_idle()
    declare("refund", as_text)
    (checked,) = check(app)
    assert (checked.ok, checked.unfit[0].partition(" (")[0]) == (False, "refund cannot take the result of pay")
    declare("refund", echo)
    assert next(check(app)).ok
    declare("pay", as_text)
    (checked,) = check(app)
    assert (checked.ok, "expected str" in checked.error) == (False, True)


def test_flow_that_cancels_asyncio_tasks_passes_the_deploy_check(app: App, t: Harness, bed: Bed):
    @app.task
    async def races(flow: AsyncFlow) -> None:
        branches = [asyncio.create_task(flow.wait_for("paid")), asyncio.create_task(flow.sleep("7d"))]
        _, losers = await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)
        for loser in losers:
            loser.cancel()
        flow.progress(50)
        await flow.wait_for("end")

    races.enqueue()
    for _ in range(2):
        t.run_until_idle()
        assert next(check(app)).ok
        app.emit("paid")
        before = bed.rows("select * from relet.flow")
        assert next(check(app)).ok
        assert bed.rows("select * from relet.flow") == before


def test_deploy_check_fails_if_new_flow_code_changes_the_order_of_events(app: App, t: Harness):
    is_deployed = False

    @app.task
    async def review(flow: AsyncFlow) -> None:
        if is_deployed:
            await flow.wait_for("approved")
            await flow.wait_for("rejected")
        else:
            await asyncio.gather(flow.wait_for("approved"), flow.wait_for("rejected"))
        await flow.sleep("1d")

    review.enqueue()
    for event in ("rejected", "approved"):
        app.emit(event)
        t.run_until_idle()
    assert [result.ok for result in check(app)] == [True]

    is_deployed = True
    assert [(result.ok, result.reordered) for result in check(app)] == [(False, ("rejected",))]


@pytest.mark.parametrize(("old", "new"), [("step", "run"), ("run", "step")])
def test_turning_a_finished_step_into_a_child_job_does_not_repeat_it(app: App, t: Harness, old: str, new: str):
    code = [old]
    paid: list[int] = []

    @app.task
    def pay(cents: int) -> int:
        paid.append(cents)
        return cents

    @app.task
    def order(flow: Flow) -> int:
        cents = getattr(flow, code[-1])(pay.call(5))
        flow.sleep("1h")
        return cents

    job = order.enqueue()
    t.run_until_idle()
    code.append(new)
    t.run_until_idle(skip_ahead=True)
    assert (job.result(0), paid) == (5, [5])


def plain_task() -> None: ...


def flow_with_new_argument(flow: Flow, region: str) -> None: ...


@one_engine
@pytest.mark.parametrize(("new", "message"), [(plain_task, "no longer a flow"), (flow_with_new_argument, "region")])
def test_pre_deploy_check_reports_an_incompatible_signature(app: App, t: Harness, new: Any, message: str):
    changing_flow(app, ["now"])
    t.run_until_idle()
    app.tasks.clear()
    app.task(name="changing")(new)
    (result,) = check(app)
    assert not result.ok
    assert message in result.error


@one_engine
def test_pre_deploy_check_accepts_a_flow_that_fails_on_purpose(app: App, t: Harness):
    @app.task
    def order(flow: Flow) -> None:
        flow.wait_for("declined")
        raise Reject("declined")

    order.enqueue()
    t.run_until_idle()
    app.emit("declined")
    assert [(result.ok, result.waits) for result in check(app)] == [(True, ())]
