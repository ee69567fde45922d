"""Test the figures on the costs page and in the cost API, with a manual clock."""

import json
import re
from collections.abc import Callable, Iterator

import pytest
from starlette.testclient import TestClient

from relet import App
from tests.store.beds import Bed
from tests.store.conftest import *  # noqa: F403  the `bed` and `store` fixtures
from tests.store.contract.test_costs import cost_updates
from tests.store.helpers import Worker, put_new
from tests.support.units import DAY, HOUR, as_datetime

pytestmark = pytest.mark.parametrize("engine", ["file"])

PAGE = "/admin/workers/costs"


@pytest.fixture
def app(bed: Bed, store) -> Iterator[App]:
    bed.advance(DAY - store.now() % DAY)  # Start at midnight in UTC.
    with App(bed.url, clock=bed.clock) as app:
        yield app


def spend(store, amount: str, model: str = "small", **usage: str) -> None:
    """Run a job that reports this amount."""
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.turn(updates=cost_updates(claim, amount, details=json.dumps({"model": model}) if model else None, **usage))
    worker.end(claim)


def table(page: str, title: str) -> list[list[str]]:
    """Return the text of the cells in the first table after this heading."""
    html = page.split(f"<h2>{title}")[1].partition("</table>")[0]
    rows = (re.findall(r"<t[dh]\b[^>]*>(.*?)</t[dh]>", row) for row in html.split("<tr")[1:])
    return [[re.sub(r"<[^>]*>", "", cell) for cell in row] for row in rows]


@pytest.mark.parametrize(("since", "total"), [("24h", "$1.00"), ("7d", "$3.00"), ("30d", "$7.00"), ("90d", "$7.00")])
def test_costs_page_sums_the_selected_period_and_falls_back_to_30_days(
    bed: Bed, store, open_site: TestClient, since: str, total: str
):
    for amount, days in (("8", 30), ("4", 10), ("2", 3), ("1", 0)):
        spend(store, amount)
        bed.advance(days * DAY)
    page = open_site.get(PAGE, params={"since": since}).text
    assert f'<span class="v">{total}</span>' in page
    assert table(page, "By model")[1:] == [["small", total]]


def test_chart_of_the_last_24_hours_has_a_column_for_each_hour(bed: Bed, store, open_site: TestClient):
    for amount, hours in (("9", 2), ("1", 0), ("2", 3), ("4", 19)):
        spend(store, amount)
        bed.advance(hours * HOUR)
    page = open_site.get(PAGE, params={"since": "24h"}).text
    assert table(page, "Cost per hour")[1:] == [["05:00", "$4.00"], ["02:00", "$3.00"]]


@pytest.mark.parametrize(("models", "last"), [(5, ("m1", "$1.00")), (7, ("others", "$6.00"))])
def test_chart_combines_the_cheapest_models_only_if_there_are_more_than_five(
    store, open_site: TestClient, models: int, last: tuple[str, str]
):
    for n in range(1, models + 1):
        spend(store, str(n), f"m{n}")
    _, *series = zip(*table(open_site.get(PAGE).text, "Cost per day"), strict=True)
    assert series == [*((f"m{n}", f"${n}.00") for n in range(models, models - 4, -1)), last]


def test_models_are_ranked_by_money_and_a_model_without_a_price_comes_last(store, open_site: TestClient):
    spend(store, "900", "local", unit="tokens", kind="input_tokens")
    spend(store, "1", "cheap")
    spend(store, "5", "large")
    spend(store, "70", "")
    rows = table(open_site.get(PAGE).text, "By model")
    assert [row[0] for row in rows] == ["Model", "large", "cheap", "local"]
    assert (rows[1][1], rows[3][2]) == ("$5.00", "900")


def test_costs_page_hides_budgets_from_a_token_that_may_only_read_costs(
    store, closed_site: TestClient, bearer: Callable[..., dict[str, str]]
):
    budget = {"amount": "8 USD/day", "queue": "default"}
    assert closed_site.put("/api/v1/budgets/research", json=budget, headers=bearer("admin")).is_success
    spend(store, "2")
    assert "$2.00, 25 %" in closed_site.get(PAGE, headers=bearer()).text
    limited = closed_site.get(PAGE, headers=bearer(scopes=["costs.*"])).text
    assert ("$2.00" in limited, "research" in limited) == (True, False)


def test_recent_costs_grouped_by_day_are_not_split_into_hours(bed: Bed, store, app: App):
    midnight = as_datetime(store.now())
    for amount in ("1", "2"):
        bed.advance(3 * HOUR)
        spend(store, amount)
    assert [(cost.at, cost.amount) for cost in app.costs.sum(by=["day"], since="1d")] == [(midnight, 3)]


@pytest.mark.parametrize(
    ("period", "total"),
    [({"since": 7 * 3600}, 6), ({"since": "36000d"}, 7)],
)
def test_cost_report_accepts_numeric_periods_and_very_long_periods(
    bed: Bed, store, app: App, period: dict[str, object], total: int
):
    for amount in ("1", "2", "4"):
        spend(store, amount)
        bed.advance(3 * HOUR)
    assert [cost.amount for cost in app.costs.sum(**period)] == [total]
