"""Test `run_all` with `return_exceptions`, and child flows that have succeeded before their parent fails."""

from collections.abc import Mapping

import pytest

from relet import App, AsyncFlow, Cancel, Flow, Reject
from relet.errors import JobFailed
from relet.testing import Harness
from tests.work.flows.queries import undo_job
from tests.work.flows.shop import Shop


def describe(results: Mapping[int, object]) -> list[str]:
    return [result if isinstance(result, str) else type(result).__name__ for result in results.values()]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plain", "async"])
def test_flow_can_collect_the_errors_of_child_jobs_alongside_their_results(app: App, t: Harness, kind: str):
    @app.task
    def fetch(n: int) -> str:
        if n:
            raise Reject("not found") if n == 1 else Cancel("not wanted")
        return "page"

    @app.task
    def plain(flow: Flow) -> list[str]:
        results = flow.run_all({n: fetch.call(n) for n in range(3)}, return_exceptions=True)
        flow.sleep("1h")
        return describe(results)

    @app.task
    async def concurrent(flow: AsyncFlow) -> list[str]:
        results = await flow.run_all({n: fetch.call(n) for n in range(3)}, return_exceptions=True)
        await flow.sleep("1h")
        return describe(results)

    crawl = plain if kind == "plain" else concurrent
    job = crawl.enqueue()
    t.run_until_idle(skip_ahead=True)

    assert job.result(0) == ["page", "JobFailed", "JobCancelled"]
    assert t.crash_everywhere(crawl) > 12


def test_retrying_a_flow_reruns_only_the_child_job_that_made_it_fail(app: App, t: Harness):
    runs: list[int] = []

    @app.task
    def fetch(n: int) -> str:
        runs.append(n)
        if runs.count(n) == 1:
            raise Reject("not found")
        return "page"

    @app.task
    def crawl(flow: Flow) -> list[str]:
        results = flow.run_all({n: fetch.call(n) for n in range(3)}, return_exceptions=True)
        if isinstance(error := results[1], JobFailed):
            raise error
        return describe(results)

    job = crawl.enqueue()
    t.run_until_idle()
    app.dead.retry(job.id)
    t.run_until_idle()

    assert (job.result(0), sorted(runs)) == (["JobFailed", "page", "JobFailed"], [0, 1, 1, 2])


def test_undoing_a_flow_logs_which_child_flows_are_not_undone(app: App, t: Harness):
    shop = Shop(app)
    refund = app.tasks["refund"]

    @app.task
    def pay(flow: Flow, cents: int) -> str:
        return flow.step(shop.charge.call(cents), undo=refund if cents else None)

    @app.task
    def delegate(flow: Flow) -> None:
        flow.run(pay.call(100))

    @app.task
    def order(flow: Flow) -> None:
        flow.run(pay.call(0), key="without undos")
        flow.run(pay.call(1), key="undone", undo=refund)
        flow.run(pay.call(10), key="final")
        flow.run(delegate.call())
        raise Cancel

    job = order.enqueue()
    t.run_until_idle()

    lines = [line.message for line in undo_job(app, job).logs if "so its steps are not undone" in line.message]
    assert ([line.split()[3] for line in lines], shop.money) == (["pay[final]", "delegate"], 110)
