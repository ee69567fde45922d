"""Check that an error is readable beside long names, and that the panel of problems recovers from a timeout."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from relet import App, Flow, Retry
from relet.web.pages import page as pages
from tests.support.units import SECOND
from tests.support.waiting import until

# Playwright runs an event loop in the test's thread.
pytestmark = [pytest.mark.system, pytest.mark.filterwarnings("ignore:.*was called on a running event loop")]
NewPage = Callable[..., Any]

ERROR = "HTTPSConnectionPool(host='hooks.example.com', port=443): Max retries exceeded"
OVERFLOWING_CELLS = """() => [...document.querySelectorAll("tbody td, tbody td > span")]
    .filter((cell) => cell.clientWidth && cell.scrollWidth > cell.clientWidth).map((cell) => cell.innerText)"""


@pytest.fixture
def app(tmp_path: Path) -> Iterator[App]:
    with App(f"sqlite:///{tmp_path / 'jobs.db'}") as app:

        @app.task(name="shop.notifications.tasks.send_order_confirmation_to_customer", queue="notifications", retry=1)
        def confirm(order_id: int, to: str) -> str:
            if order_id % 2:
                raise ConnectionError(ERROR)
            return f"<{order_id}@mail.shop.example>"

        @app.task(name="shop.tasks.deliver_webhook", retry=Retry(5, backoff=("1h",)))
        def deliver(merchant: str) -> None:
            raise ConnectionError(ERROR)

        @app.task(name="shop.fulfilment.workflows.fulfil_order_and_notify_the_customer")
        def fulfil(flow: Flow, order_id: int) -> None:
            flow.run(confirm.call(order_id, "ann@example.com"))
            flow.wait_for("approval", timeout="3d")

        app.enqueue_many([deliver.call("globex")])
        for order_id in (10_404, 10_405):
            app.enqueue_many([confirm.call(order_id, f"customer{order_id}@example.com"), fulfil.call(order_id)])
        with app.worker(worker="shop-production-worker-default-7d9f8b6c5-x2k4p", webhook_slots=0):
            until(lambda: len(app.jobs.list(state="dead")) == 3)
        yield app


@pytest.mark.parametrize("width", [1_360, 1_024])
def test_error_is_readable_beside_long_names(new_page: NewPage, served: str, width: int):
    page = new_page(java_script_enabled=False, viewport={"width": width, "height": 900})
    page.goto(f"{served}/jobs")
    errors = page.locator("td.what > span", has_text=f"ConnectionError: {ERROR}").all()
    assert len(errors) == 4
    for error in errors:
        assert error.bounding_box()["width"] >= 240
    assert errors[-1].evaluate("(text) => text.scrollHeight <= text.clientHeight")
    assert page.locator("#rows table").evaluate("(table) => table.offsetWidth <= table.parentNode.clientWidth")


def test_long_names_stay_inside_their_columns(new_page: NewPage, served: str):
    page = new_page(java_script_enabled=False)
    for path in ("/jobs", "/queues/notifications", "/flows", "/dead?view=open", "/tasks"):
        page.goto(served + path)
        for width in (1_360, 1_024, 820, 390):
            page.set_viewport_size({"width": width, "height": 900})
            assert page.evaluate(OVERFLOWING_CELLS) == [], (path, width)


@pytest.mark.parametrize(("path", "panel"), [("", ".health"), ("/queues/default", ".own-problems")])
def test_panel_of_problems_says_that_it_timed_out_and_recovers_with_more_time(
    new_page: NewPage, served: str, app: App, monkeypatch: pytest.MonkeyPatch, path: str, panel: str
):
    app.enqueue_many(app.tasks["shop.tasks.deliver_webhook"].call(str(n)) for n in range(3_000))
    monkeypatch.setattr(pages, "PANEL_TIMEOUT_US", 1)
    page = new_page()
    page.goto(served + path)
    text = page.inner_text(panel)
    assert "The list of problems could not be loaded" in text
    assert "The page tries again by itself." in text
    page.click("#live")
    assert "tries again" not in page.inner_text(panel)
    page.click("#live")
    monkeypatch.setattr(pages, "PROBLEMS_TIMEOUT_FACTOR", 100 * SECOND)
    page.wait_for_selector(f"{panel} .panel-error", state="detached")
