"""Budgets and cost reports count the spending of the right period."""

from decimal import Decimal

import pytest

from relet import App
from relet.testing import Harness
from tests.operations.shop import make_shop
from tests.support.units import DAY

pytestmark = pytest.mark.usefixtures("t")


@pytest.fixture
def app() -> App:
    return make_shop("sqlite:///:memory:")


def spend_a_quarter(app: App, t: Harness, tenant: str = "acme") -> None:
    app.tasks["charge"].options(fair_by=tenant).enqueue(tenant)
    t.run_until_idle()


def test_budget_does_not_show_the_spending_of_an_earlier_period(app: App, t: Harness):
    app.budgets["ai"].set("20 USD/day", per="tenant", limit="ai")
    spend_a_quarter(app, t, "yesterday")
    assert app.budgets["ai"].status("yesterday").spent == Decimal("0.25")
    t.advance("1d")
    spend_a_quarter(app, t, "today")
    budget = app.budgets["ai"]
    assert (budget.status("yesterday").spent, [tenant.key for tenant in budget.keys()]) == (0, ["today"])  # noqa: SIM118  it is no dict


def test_budget_state_changes_to_warned_and_then_to_exceeded_as_spending_grows(app: App, t: Harness):
    app.budgets["ai"].set("0.75 USD/day", queue="default", warn="0.5")
    for expected in ("open", "warned", "exceeded"):
        spend_a_quarter(app, t)
        assert app.budgets["ai"].info().state == expected


@pytest.mark.parametrize(("closes", "expected"), [(None, ("new",)), (["intake"], ("intake",))])
def test_budget_moved_to_another_queue_stops_that_queue_by_default(
    app: App, closes: list[str] | None, expected: tuple[str]
):
    app.budgets["ai"].set("20 USD/day", queue="old", closes=closes)
    app.budgets["ai"].set(queue="new")
    assert app.budgets["ai"].info().closes == expected


def test_cost_report_covers_a_period_given_in_hours_or_in_seconds(app: App, t: Harness):
    """A period shorter than a day can still be grouped by day."""
    t.clock.advance(DAY - t.clock.now() % DAY)
    spend_a_quarter(app, t)
    t.advance("3h")
    spend_a_quarter(app, t)
    (day,) = app.costs.sum(by=["day"], since="5h")
    (last_hour,) = app.costs.sum(since=3600)
    assert (day.amount, last_hour.amount) == (Decimal("0.5"), Decimal("0.25"))
