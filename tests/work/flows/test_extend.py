"""Test `flows.extend`, which gives open waits for events more time."""

import asyncio
from datetime import datetime
from typing import Any

import pytest
from starlette.testclient import TestClient

from relet import App, AsyncFlow, Flow, Job
from relet.operations import flows
from relet.testing import Harness
from relet.web.site import make_site
from tests.work.flows.conftest import one_engine


def approval(app: App, name: str = "approval"):
    @app.task(name=name)
    def approve(flow: Flow, timeout: str | None = "1h", method: str = "wait_for") -> list[Any]:
        if method == "each":
            return [value for _, value in flow.each("paid", idle=timeout)]
        if method == "first":
            return [value for _, value in filter(None, [flow.first({"lost": int, "paid": int}, timeout=timeout)])]
        return [*filter(None, [flow.wait_for("paid", timeout=timeout)])]

    return approve


def due_at(app: App, job: Job[Any]) -> datetime | None:
    return app.flows.show(job.id).steps[-1].due_at


@pytest.mark.parametrize("method", ["wait_for", "first", "each"])
@pytest.mark.parametrize("sent", ["before", "after", "after a resume"])
def test_extended_wait_takes_an_event_that_came_after_its_timeout(app: App, t: Harness, method: str, sent: str):
    extended, control = (approval(app, name).enqueue(method=method) for name in ("extended", "control"))
    t.run_until_idle()
    t.advance("2h")
    if sent == "before":
        app.emit("paid", 7)
    assert app.flows.extend("1d", task="extended") == 1
    if sent == "after a resume":
        t.run_until_idle()
    if sent != "before":
        app.emit("paid", 7)
    t.run_until_idle()
    if method == "each":
        t.advance("1h")
        t.run_until_idle()
    assert (extended.result(0), control.result(0)) == ([7], [])


def test_extended_wait_times_out_at_its_new_time(app: App, t: Harness):
    job = approval(app).enqueue()
    t.run_until_idle()
    app.flows.extend("1d", by="ann")
    for duration, state in (("23h", "scheduled"), ("1h", "succeeded")):
        t.advance(duration)
        t.run_until_idle()
        assert job.state == state
    (entry,) = app.audit(act="flows.extend")
    assert (entry.who, entry.done) == ("ann", 1)


def test_extend_leaves_longer_endless_skipped_and_cancelled_waits_and_sleeps_alone(app: App, t: Harness):
    @app.task
    def sleeps(flow: Flow) -> None:
        flow.sleep("1h")

    approve = approval(app)
    skipped, cancelled = approve.enqueue(), approve.enqueue()
    jobs = [skipped, cancelled, approve.enqueue("7d"), approve.enqueue(None), sleeps.enqueue()]
    t.run_until_idle()
    app.flows.skip(skipped.id, "paid")
    cancelled.cancel()
    before = [due_at(app, job) for job in jobs]
    assert app.flows.extend("1d") == 0
    assert [due_at(app, job) for job in jobs] == before


def test_extend_covers_a_dead_flow_that_can_be_retried(app: App, t: Harness):
    is_broken = False

    @app.task(retry=1)
    def order(flow: Flow) -> object:
        if is_broken:
            raise TypeError
        return flow.wait_for("paid", timeout="1h")

    job = order.enqueue()
    t.run_until_idle()
    is_broken = True
    t.advance("2h")
    t.run_until_idle()
    assert (job.state, app.flows.extend("1d", task=order)) == ("dead", 1)
    is_broken = False
    app.emit("paid", 7)
    app.dead.retry(job.id)
    t.run_until_idle()
    assert job.result(0) == 7


@pytest.mark.slow
@one_engine
def test_flow_that_stays_on_its_worker_notices_the_extension(app: App, t: Harness):
    @app.task
    async def busy(flow: AsyncFlow) -> object:
        async def extend() -> None:
            await asyncio.to_thread(app.flows.extend, "1d")

        async def work() -> None:
            await flow.now()  # This record is written no earlier than the wait's.
            await flow.step(extend, retry=1)

        return (await asyncio.gather(flow.wait_for("paid", timeout="1h"), work()))[0]

    job = busy.enqueue()
    t.run_until_idle()
    t.advance("2h")
    t.run_until_idle()
    app.emit("paid", 7)
    t.run_until_idle()
    assert job.result(0) == 7


def test_request_that_runs_out_of_time_continues_at_its_cursor(app: App, t: Harness, monkeypatch: pytest.MonkeyPatch):
    approve = approval(app)
    jobs = [approve.enqueue(method="first") for _ in range(5)]
    t.run_until_idle()
    monkeypatch.setattr(flows, "BATCH_SIZE", 2)
    monkeypatch.setattr("relet.web.perform.BULK_TIME_BUDGET_US", -1)
    with TestClient(make_site(app, open_to_all=True).asgi, base_url="http://localhost") as client:
        replies = [client.post("/api/v1/flows/extend", json={"until": "1d"}).json()]
        while replies[-1]["more"]:
            request = {"until": "1d", "cursor": replies[-1]["next"]}
            replies.append(client.post("/api/v1/flows/extend", json=request).json())
    assert [reply["done"] for reply in replies] == [2, 2, 1]
    assert len({step.due_at for job in jobs for step in app.flows.show(job.id).steps}) == 1
