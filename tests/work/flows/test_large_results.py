"""Test that neither a worker nor a list of steps loads the results of a flow that has exceeded `max_flow_results`."""

import asyncio
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from starlette.testclient import TestClient

from relet import App, AsyncFlow, Flow, JobFailed
from relet.testing import Harness

PAGE = "x" * 100_000
PAGES = 40


@pytest.fixture
def app(monkeypatch: pytest.MonkeyPatch) -> Iterator[App]:
    monkeypatch.setenv("RELET_MAX_FLOW_RESULTS", "2M")
    with App("sqlite:///:memory:") as app:
        yield app


def peak_bytes(call: Callable[[], object]) -> int:
    tracemalloc.start()
    try:
        call()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def declare_crawl(app: App, undone: list[str]) -> Any:
    @app.task(name="fetch", queue="pages")
    def fetch(n: int) -> str:
        return PAGE

    @app.task(name="book")
    def book() -> str:
        return "b" * 5_000

    @app.task(name="unbook")
    def unbook(booking: str) -> None:
        undone.append(booking)

    @app.task(name="crawl", retry=1)
    def crawl(flow: Flow, pages: int) -> int:
        flow.step(book.call(), undo=unbook)
        return sum(map(len, flow.run_all({n: fetch.call(n) for n in range(pages)}).values()))

    return crawl


def test_fan_out_past_the_limit_fails_without_loading_its_results(app: App, t: Harness):
    undone: list[str] = []
    job = declare_crawl(app, undone).enqueue(PAGES)
    t.run_until_idle()
    assert "max_flow_results" in app.dead.get(job.id).error
    assert not undone

    app.dead.retry(job.id)
    assert peak_bytes(t.run_until_idle) < PAGES * len(PAGE) // 2
    assert peak_bytes(lambda: app.flows.show(job.id)) < PAGES * len(PAGE) // 2
    booking, page, *_ = app.flows.show(job.id).steps
    assert (booking.result, page.result) == ("b" * 5_000, "… (about 100,002 characters)")

    app.dead.undo(job.id)
    t.run_until_idle()
    assert undone == ["b" * 5_000]


def test_flow_within_the_limit_gets_and_shows_whole_results(app: App, t: Harness):
    job = declare_crawl(app, []).enqueue(19)
    t.run_until_idle()

    assert job.result() == 19 * len(PAGE)
    assert [step.result for step in app.flows.show(job.id).steps[1:]] == [PAGE] * 19

    async def reported_results() -> list[object]:
        return [event.step.result async for event in job.events() if event.step]

    assert asyncio.run(reported_results())[1:] == [PAGE] * 19


def test_results_of_a_fan_out_can_be_left_out(app: App, t: Harness):
    crawl = declare_crawl(app, [])
    few, many = crawl.enqueue(10), crawl.enqueue(11)
    t.run_until_idle()

    with TestClient(app.dashboard(open_to_all=True), base_url="http://localhost") as client:
        results = [
            client.get(f"/api/v1/jobs/{job.id}/steps?fan_out_results=false").json()["steps"][-1]["result"]
            for job in (few, many)
        ]
    assert results[0].startswith('"xxx')
    assert results[1] == "… (about 100,002 characters)"


@pytest.mark.slow
def test_async_flow_that_stays_on_its_worker_obeys_the_limit(shared_url: str, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("RELET_MAX_FLOW_RESULTS", "1M")
    received = threading.Event()
    with App(shared_url) as app:

        @app.task
        def fetch(n: int) -> str:
            return PAGE

        async def keep_on_worker() -> None:
            await asyncio.to_thread(received.wait, 4)

        @app.task(retry=1)
        async def crawl(flow: AsyncFlow) -> None:
            async def fetch_all() -> None:
                await flow.run_all({n: fetch.call(n) for n in range(20)})
                received.set()

            await asyncio.gather(flow.step(keep_on_worker), fetch_all())

        with app.worker(poll="50ms"), pytest.raises(JobFailed, match="max_flow_results"):
            crawl.enqueue().result("45s")
    assert not received.is_set()
