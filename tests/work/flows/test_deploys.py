"""Test unfinished flows that resume on changed code, and the check that predicts their behaviour before a deploy."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import pytest

from relet import App, AsyncFlow, Flow, Job
from relet.testing import Harness
from relet.work.flows.check import FlowCheckResult, check
from tests.store.beds import Bed
from tests.work.flows.conftest import one_engine
from tests.work.flows.shop import Shop

CHANGES: dict[str, tuple[str, dict[str, Any], bool]] = {
    "ab.c": ("abc", {"waits": ("sleep",)}, True),
    "ba.c": ("abc", {"waits": ("sleep",)}, True),
    "b.cx": ("abcx", {"waits": ("sleep",), "unasked": ("a",)}, True),
    "abx.c": ("abxc", {"goes_on": ("x",), "unasked": ("sleep",), "stranded": ("sleep",)}, False),
    "axb.c": (
        "abxc",
        {"goes_on": ("x",), "inserted": ("x",), "unasked": ("b", "sleep"), "stranded": ("sleep",)},
        False,
    ),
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
    assert (checked, checked.ok) == (FlowCheckResult(job.id.bytes, "letters", **found), ok)
    assert (done, bed.rows("select * from relet.step")) == (["a", "b"], before)
    t.play("1d")
    assert ("".join(done), list(check(app))) == (expected, [])
    assert bed.rows("select count(*) from relet.log_line where message like '%recorded steps: a.%'") == [
        ("a" not in new,)
    ]


@dataclass
class Grown:
    n: int
    note: str = "new"


def test_pre_deploy_check_accepts_a_new_field_in_a_step_result_but_rejects_an_incompatible_type(app: App, t: Harness):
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
        assert [one.unknown for one in check(app)] == [(gone,)]


@pytest.mark.slow
@pytest.mark.parametrize("gone_on", [False, True])
def test_workflow_skips_an_unused_event_whose_type_no_longer_matches_after_a_deploy(
    app: App, t: Harness, gone_on: bool
):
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
@pytest.mark.parametrize(
    ("old", "new"), both_ways(("approved", "accepted"), ("sleep", "sleep[a]"), ("echo", "echo[a]"))
)
def test_pre_deploy_check_reports_an_unfinished_step_that_the_new_code_replaces(
    app: App, t: Harness, old: str, new: str
):
    changing_flow(app, code := [old])
    t.run_until_idle()
    assert next(check(app)).ok
    code.append(new)
    (checked,) = check(app)
    assert (checked.ok, checked.stranded) == (False, (f"{old} (replaced by {new})",))


@pytest.mark.parametrize("removed", ["approved", "sleep", "echo"])
def test_pre_deploy_check_reports_a_removed_wait_until_the_workflow_has_been_woken(app: App, t: Harness, removed: str):
    job = changing_flow(app, code := [removed])
    t.run_until_idle()
    code.append("nothing")
    (checked,) = check(app)
    assert (checked.ok, checked.stranded[0].split()[0]) == (False, removed)
    app.jobs.snooze(job.id, "now")
    t.run_until_idle()
    assert next(check(app)).ok


@one_engine
@pytest.mark.parametrize(("old", "new"), both_ways(("now", "now[a]"), ("sleep", "sleep[a]"), ("approved", "accepted")))
def test_pre_deploy_check_reports_a_finished_wait_or_clock_reading_that_new_code_would_repeat(
    app: App, t: Harness, old: str, new: str
):
    changing_flow(app, code := [old])
    app.emit(old)
    t.play("2d")
    code.append(new)
    (checked,) = check(app)
    assert (checked.ok, checked.replaced) == (False, (f"{old} (replaced by {new})",))
    code.append("nothing")
    assert next(check(app)).ok


@one_engine
def test_pre_deploy_check_reports_saved_results_that_no_longer_fit_a_step_or_its_undo_task(app: App, t: Harness):
    def as_text(n: str) -> str:
        return n

    def declare(name: str, fn: Callable[..., Any]) -> None:
        app.tasks.pop(name, None)
        app.task(name=name)(fn)

    broken: list[bool] = []

    @app.task
    def order(flow: Flow) -> None:
        if broken:
            flow.step(list, name="new")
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
    broken.append(True)
    (problem,) = next(check(app)).unfit
    assert problem.startswith("pay (")
    assert "expected str" in problem


def test_pre_deploy_check_accepts_unchanged_code_with_cancelled_branches_and_writes_nothing(
    app: App, t: Harness, bed: Bed
):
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


def test_pre_deploy_check_reports_parallel_results_that_new_code_would_receive_in_another_order(app: App, t: Harness):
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
