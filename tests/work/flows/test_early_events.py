"""Test that a wait stays open if its event came just before the flow's enqueue."""

import pytest

from relet import App, Flow
from relet.testing import Harness
from tests.store.beds import Bed
from tests.work.flows.conftest import one_engine


@pytest.fixture(params=["wait_for", "first", "each"])
def pay(app: App, request: pytest.FixtureRequest):
    @app.task(name="pay")
    def pay(flow: Flow, delay: int = 0) -> bool:
        flow.sleep(delay)
        if request.param == "wait_for":
            return bool(flow.wait_for("paid", timeout="10m"))
        if request.param == "first":
            return bool(flow.first({"cancelled": bool, "paid": bool}, timeout="10m"))
        return any(True for _ in flow.each("paid", idle="10m"))

    return pay


def held(app: App) -> list[str]:
    return [problem.what for problem in app.status().problems if problem.kind == "flow_held"]


@pytest.mark.parametrize("way_out", ["emit", "skip"])
def test_wait_stays_open_until_the_event_is_sent_again_or_skipped(app: App, t: Harness, pay, way_out: str):
    app.emit("paid")
    t.advance("59m")
    job = pay.enqueue()
    t.play("1d")
    assert (job.state, held(app)) == (
        "scheduled",
        ["1 flow of pay kept waiting, because the event came before the enqueue"],
    )
    label = next(step.label for step in app.flows.show(job.id).steps if step.label.startswith("paid"))
    assert f"relet flows skip {job.id} " in " ".join(app.why(job.id))

    _ = app.emit("paid") if way_out == "emit" else app.flows.skip(job.id, label)
    t.run_until_idle()
    assert (job.result(0), held(app)) == (way_out == "emit", [])


@pytest.mark.parametrize("reason", ["old", "ended wait", "later wait", "begun by 0.9"])
def test_wait_times_out_if_the_event_was_probably_not_its_own(app: App, t: Harness, bed: Bed, pay, reason: str):
    if reason.endswith("wait"):
        pay.enqueue(0 if reason == "ended wait" else 1_000)
        t.play("11m")
    app.emit("paid")
    t.advance("61m" if reason == "old" else "1m")
    job = pay.enqueue(1)
    t.run_until_idle()
    if reason == "begun by 0.9":
        bed.rows("update relet.step set source_digest = null")
    t.play("1d")
    assert job.result(0) is False


@one_engine
@pytest.mark.parametrize("shares", [False, True])
def test_child_looks_back_to_the_enqueue_of_its_parent(app: App, t: Harness, pay, shares: bool):
    @app.task
    def parent(flow: Flow) -> bool:
        flow.sleep("5h")
        return flow.run(pay.call(), share_events=shares)

    job = parent.enqueue()
    app.emit("paid")
    t.play("1d")
    assert (job.state, len(held(app))) == (("succeeded", 0) if shares else ("scheduled", 1))
