"""Test that a flow's page updates without a reload, and that a click sends the event that the flow waits for."""

import threading

import pytest

from relet import App, Flow
from tests.operations.test_flows import Decision
from tests.support.web_server import ServerThread


@pytest.mark.filterwarnings("ignore:.*running event loop")  # The loop is Playwright's.
@pytest.mark.system
def test_job_page_shows_flow_steps_as_they_run_and_lets_the_user_answer_an_approval_request(
    new_page, errors, axe, tmp_path
):
    app, go_on = App(f"sqlite:///{tmp_path}/jobs.db"), threading.Event()

    @app.task
    def order(flow: Flow) -> Decision | None:
        flow.step(lambda: go_on.wait(300), name="pack")
        return flow.wait_for("ok:7", Decision, timeout="7d")

    job, page = order.enqueue(), new_page(bypass_csp=True)
    with app, ServerThread(app, open_to_all=True) as server:
        page.goto(f"{server.base}/jobs/{job.id}")
        with app.worker():
            page.locator(".steps li:has(.outcome)", has_text="running").wait_for()
            go_on.set()
            page.get_by_label("Code (optional)").fill("007")
            page.keyboard.press("Enter")
            page.get_by_label("Plan (optional)").select_option(label="gold")
            page.evaluate(axe)
            assert page.evaluate("axe.run('[data-live=steps]').then(found => found.violations)") == []
            page.get_by_role("button", name="Decline").click()
            assert job.result("100s") == Decision(False, "007", plan="gold")
            page.locator(".steps li", has_text="emitted by").wait_for()
        page.close()
    assert errors == []


@pytest.mark.filterwarnings("ignore:.*running event loop")  # The loop is Playwright's.
@pytest.mark.system
def test_flow_page_counts_its_grandchildren_as_they_end(new_page, errors, tmp_path):
    app, go_on = App(f"sqlite:///{tmp_path}/jobs.db"), threading.Event()

    @app.task(name="embed")
    def embed(page: int) -> None:
        if page == 0:
            go_on.wait(300)

    @app.task
    def chapter(flow: Flow) -> None:
        flow.run_all({page: embed.call(page) for page in range(3)})

    @app.task
    def book(flow: Flow) -> None:
        flow.run(chapter.call())

    job, page = book.enqueue(), new_page()
    with app, ServerThread(app, open_to_all=True) as server:
        page.goto(f"{server.base}/jobs/{job.id}")
        succeeded = page.locator("[data-live=tree] tr[data-k=embed] [data-l=Succeeded]")
        with app.worker():
            succeeded.filter(has_text="2").wait_for()
            go_on.set()
            succeeded.filter(has_text="3").wait_for()
        page.close()
    assert errors == []
