"""Test `job.result()` without a timeout under the test harness."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from relet import App, Flow
from relet.errors import ResultTimeout
from relet.testing import Harness, relet_test
from tests.support.units import MS


@pytest.fixture(autouse=True)
def short_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("relet.app.handles.HARNESS_WAIT_US", 20 * MS)


@pytest.mark.parametrize("wait", ["result", "aresult", "batch"])
def test_wait_for_a_job_that_nothing_runs_ends_with_a_hint(wait: str):
    app = App("sqlite:///:memory:")

    @app.task
    def welcome(flow: Flow) -> None:
        flow.sleep("3d")

    with relet_test(app) as t:
        with app.batch() as batch:
            batch.add(welcome.call())
        t.run_until_idle()
        job = batch.jobs[0]
        with pytest.raises(ResultTimeout, match=r"call t\.run_until_idle\(\) first"):
            {"result": job.result, "aresult": lambda: asyncio.run(job.aresult()), "batch": batch.wait}[wait]()


def test_wait_goes_on_while_another_thread_runs_the_job(monkeypatch: pytest.MonkeyPatch):
    app = App("sqlite:///:memory:")
    started, may_end = Event(), Event()
    deadlines: list[None] = []
    idle_since = Harness._idle_since

    def count_deadline(harness: Harness) -> int:
        at = idle_since(harness)
        deadlines.append(None)
        if len(deadlines) == 3:
            monkeypatch.setattr("relet.app.handles.HARNESS_WAIT_US", 60_000 * MS)
            may_end.set()
        return at

    monkeypatch.setattr(Harness, "_idle_since", count_deadline)

    @app.task
    def convert() -> bool:
        started.set()
        return may_end.wait(60)

    with relet_test(app) as t, ThreadPoolExecutor(1) as pool:
        job = convert.enqueue()
        pool.submit(t.run_until_idle)
        started.wait(60)
        assert job.result()
