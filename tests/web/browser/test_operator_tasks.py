"""Check that eleven everyday operator tasks each take at most three clicks from the overview, in both themes and at
three widths.
"""

import os
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from relet import App
from tests.support.waiting import until
from tests.web.browser.conftest import DISABLE_LIVE_UPDATES
from tests.web.browser.incident import incident, run_all

pytestmark = pytest.mark.system
SCREENS = [(theme, width) for theme in ("light", "dark") for width in (390, 820, 1_400)]
"""The tests use the widest light screen and the narrowest dark one, or all with RELET_TEST_SCREENS=1."""
NewPage = Callable[..., Any]


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Iterator[App]:
    with incident(tmp_path_factory.mktemp("incident") / "shop.db") as app:
        yield app


class Operator:
    """A dashboard user whose clicks are counted. Filling in a field counts as one click.

    So does choosing a page from the menu, which has to be unfolded first on a phone.
    """

    def __init__(self, page: Any, overview: str) -> None:
        self.page, self._overview, self._clicks = page, overview, 0

    def begins(self, *selectors: str) -> None:
        self.page.goto(self._overview)
        self._clicks = 0
        for selector in selectors:
            self.clicks(selector)

    def clicks(self, selector: str) -> None:
        self._count()
        if selector.startswith("nav") and self.page.is_visible(".fold summary"):
            self.page.click(".fold summary")
        target = self.page.locator(selector).first
        if target.evaluate("one => Boolean(one.closest('.more-problems'))"):
            self._count()
            self.page.click(".more-problems summary")
        with self.page.expect_navigation():
            target.click()

    def types(self, selector: str, text: str) -> None:
        self._count()
        self.page.fill(selector, text)
        with self.page.expect_navigation():
            self.page.press(selector, "Enter")

    def reads(self, selector: str, *texts: str) -> None:
        seen = self.page.locator(selector).first.inner_text()
        assert [text for text in texts if text not in seen] == [], seen

    def _count(self) -> None:
        self._clicks += 1
        assert self._clicks <= 3


@pytest.fixture(params=SCREENS if os.environ.get("RELET_TEST_SCREENS") else [SCREENS[2], SCREENS[3]], ids=str)
def operator(request: pytest.FixtureRequest, new_page: NewPage, served: str) -> Operator:
    """Return an operator for each screen. The dark theme is tested without JavaScript."""
    theme, width = request.param
    size = {"width": width, "height": 900}
    page = new_page(color_scheme=theme, viewport=size, java_script_enabled=theme == "light")
    page.add_init_script(DISABLE_LIVE_UPDATES)
    return Operator(page, served)


def test_operator_can_answer_common_questions_in_the_dashboard_within_three_clicks(operator: Operator):
    # Which customers' jobs failed in the last hour, and why?
    operator.begins("nav >> text=Customers", "text=1 hour")
    operator.reads("tr[data-k=initech]", "no exchange rate")
    # Why does this job not run?
    operator.begins("text=Why?")
    operator.reads(".why", "gpu=a100")
    # Find a job by an argument.
    operator.begins()
    operator.types("#q", "order:4811")
    operator.clicks("text=args.order:4811")
    operator.reads("#rows", "Found 2 jobs", "acme · order 4811")
    # What is this worker doing now?
    operator.begins("[data-live=leases] >> text=shop-1")
    operator.reads("[data-live=leases]", "shop.import_products", "globex · page")
    # Which task is the slowest, and what is its p95 duration?
    operator.begins("nav >> text=Tasks")
    operator.reads("tbody tr", "shop.describe")
    assert re.fullmatch(r"1[3-8]s", operator.page.inner_text('td[data-l="Run time, p95"]'))
    # Did last night's report run?
    operator.begins("nav >> text=Routines", "a.open >> text=nightly_report")
    operator.reads("tbody tr:last-child", "03:00:00 CE", "succeeded")
    # What does a model cost a day?
    operator.begins("nav >> text=Costs")
    operator.page.click("text=Show as a table")
    operator.reads(".values", "large", "small", "$")
    assert operator.page.locator(".values tbody tr").count() >= 6


def test_operator_can_fix_common_problems_in_the_dashboard_within_three_clicks(operator: Operator, app: App):
    # Stop one tenant's flood of jobs, by pausing or by cancelling them.
    operator.begins("nav >> text=Customers", "[aria-label='Pause globex']")
    operator.reads(".said", "globex: now paused.")
    until(lambda: not app.jobs.list(tenant="globex", state="ready"))
    operator.begins("[aria-label='Resume globex']")
    assert app.customers.holds() == []
    app.enqueue_many(app.tasks["shop.import_products"].call("soylent", page) for page in range(5))
    operator.begins("nav >> text=Customers", "[aria-label='Cancel jobs of soylent']")
    operator.reads(".confirm", "Cancel 5 jobs?", "soylent · page")
    operator.clicks("button.strong")
    until(lambda: not app.jobs.list(tenant="soylent", state="ready") and app.bulk.list()[0].state == "done")
    # Undo a mistaken bulk action.
    operator.begins("nav >> text=Bulk actions", "button:text('Undo')")
    until(lambda: app.bulk.list()[0].state == "undone")
    assert app.jobs.cancel(tenant="soylent") == 5
    # Retry all dead letters with the same cause after a fix.
    operator.begins("nav >> text=Dead letters", "tr:has-text('the mailbox') >> text=Retry all")
    operator.reads(".confirm", "shop.send_receipt", "the mailbox does not exist")
    operator.clicks("button.strong")
    until(lambda: not app.dead.count(task="shop.send_receipt"))
    run_all(app, app.clock)
    # Change a limit.
    wanted = (app.queues["payments"].status().concurrency or 9) + 1
    operator.begins("a.open >> text=payments")
    operator.types("[name=concurrency]", str(wanted))
    operator.reads(".said", f"payments: now {wanted} at once.")
    assert operator.page.input_value("[name=concurrency]") == str(wanted)
