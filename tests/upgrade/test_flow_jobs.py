"""Flows start and await jobs, and keep their keys, beside workers and producers of the previous release."""

import time
from pathlib import Path

import pytest

from relet import App
from tests.support.waiting import until
from tests.upgrade.sources import sources_of
from tests.upgrade.test_side_by_side import MixedDeployment, deployment

__all__ = ["deployment"]

pytestmark = pytest.mark.system  # The earlier release comes from git.

FLOWS = """
import asyncio
from relet import App, AsyncFlow, Flow, Reject

app = App()

@app.task(name="fetch")
def fetch(n: int) -> int:
    if n < 0:
        raise Reject("not found")
    return n

def describe(results, started):
    return [r if isinstance(r, int) else type(r).__name__ for r in results.values()] + [str(started)]

@app.task(name="plain")
def plain(flow: Flow) -> list:
    started = flow.start(fetch.call(7))
    flow.wait_for("go")
    return describe(flow.run_all({n: fetch.call(n) for n in (1, -1)}, return_exceptions=True), started)

@app.task(name="concurrent")
async def concurrent(flow: AsyncFlow) -> list:
    results = await flow.run_all({n: fetch.call(n) for n in (1, -1)}, return_exceptions=True)
    await flow.wait_for("go")
    return describe(results, await flow.start(fetch.call(7)))

@app.task(name="delete", queue="undo")
def delete(n: int) -> None: ...

@app.task(name="provision", unique="site")
def provision(flow: Flow, n: int) -> int:
    flow.step(fetch.call(n), undo=delete)
    if n == 1:
        flow.wait_for("never")
    return n
"""


def test_new_flow_features_work_while_workers_of_the_previous_release_are_running(
    deployment: MixedDeployment, tmp_path: Path
) -> None:
    old = sources_of("2ea93a75")
    new = Path(__file__).parents[2] / "src"
    (tmp_path / "shop.py").write_text(FLOWS)

    def enqueue_with_old_release(call: str) -> str:
        name = f"program-{time.monotonic_ns()}"
        assert deployment.start(old, name, "-c", f"from shop import *; print({call}.id)").wait(60) == 0
        return (tmp_path / f"{name}.out").read_text().strip()

    assert deployment.start(new, "migrate", "-m", "relet", "migrate").wait(60) == 0
    deployment.worker(new, "new")
    with App(deployment.url) as app:
        flows = [app.enqueue_by_name(name, {}) for name in ("plain", "concurrent")]
        app.queues["undo"].pause()
        cancelled = app.job(enqueue_with_old_release("provision.enqueue(1)"))
        until(lambda: all(job.state == "scheduled" for job in (*flows, cancelled)))
        cancelled.cancel()
        successor = app.job(enqueue_with_old_release("provision.enqueue(2)"))
        until(lambda: successor.state == "waiting")

        deployment.worker(old, "old")
        app.emit("go")
        app.queues["undo"].resume()
        for flow in flows:
            *results, started = flow.result(120)
            assert (results, app.job(started).result(60)) == ([1, "JobFailed"], 7)
        assert successor.result(120) == 2
        assert [job.state for job in app.jobs.list(task="delete")] == ["succeeded"]
        assert len(app.jobs.list(task="fetch")) == 6
