"""Budgets and cost reports count the spending of the right period."""

from decimal import Decimal

import pytest

from relet import App
from relet.operations import budgets, costs
from relet.operations.python import run_operation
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
    run_operation(app, budgets.change, name="ai", amount="20 USD/day", per="tenant", limit="ai")
    spend_a_quarter(app, t, "yesterday")
    assert run_operation(app, budgets.show, name="ai", key="yesterday").budget.spent == Decimal("0.25")
    t.advance("1d")
    spend_a_quarter(app, t, "today")
    shown = run_operation(app, budgets.show, name="ai", key="yesterday")
    assert (shown.budget.spent, [tenant.key for tenant in shown.keys]) == (0, ["today"])


def test_budget_state_changes_to_warned_and_then_to_exceeded_as_spending_grows(app: App, t: Harness):
    run_operation(app, budgets.change, name="ai", amount="0.75 USD/day", queue="default", warn="0.5")
    for expected in ("open", "warned", "exceeded"):
        spend_a_quarter(app, t)
        assert run_operation(app, budgets.show, name="ai").budget.state == expected


@pytest.mark.parametrize(("closes", "expected"), [(None, ("new",)), (["intake"], ("intake",))])
def test_budget_moved_to_another_queue_stops_that_queue_by_default(
    app: App, closes: list[str] | None, expected: tuple[str]
):
    run_operation(app, budgets.change, name="ai", amount="20 USD/day", queue="old", closes=closes)
    assert run_operation(app, budgets.change, name="ai", queue="new").closes == expected


def test_cost_report_covers_a_period_given_in_hours_or_in_seconds(app: App, t: Harness):
    """A period shorter than a day can still be grouped by day."""
    t.clock.advance(DAY - t.clock.now() % DAY)
    spend_a_quarter(app, t)
    t.advance("3h")
    spend_a_quarter(app, t)
    (day,) = run_operation(app, costs.add_up, by=["day"], since="5h").costs
    (last_hour,) = run_operation(app, costs.add_up, since=3600).costs
    assert (day.amount, last_hour.amount) == (Decimal("0.5"), Decimal("0.25"))
