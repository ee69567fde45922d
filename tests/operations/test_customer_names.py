"""A pause finds the customer that the operator meant, counts all of its jobs, and reveals no other customer."""

from decimal import Decimal

import pytest

from relet import App
from relet.errors import UsageError
from relet.operations import customers
from relet.testing import Harness
from tests.operations.scoped import run_with_scopes
from tests.operations.shop import charges, make_shop, states

pytestmark = pytest.mark.usefixtures("t")


@pytest.fixture
def app() -> App:
    return make_shop("sqlite:///:memory:")


def test_pausing_treats_a_trailing_space_as_part_of_the_customer_name(app: App):
    charges(app, "acme ")
    charges(app, "acme")
    app.customers.hold("acme ", field="args.customer")
    assert (states(app, r"acme\x20"), states(app, "acme")) == (["scheduled"], ["ready"])
    app.jobs.cancel(task="charge")
    app.customers.hold("acme", field="args.customer")
    app.customers.resume("acme ", field="args.customer")
    assert [hold.value for hold in app.customers.holds()] == ["acme"]


def test_pausing_a_tenant_selects_jobs_by_tenant_and_not_by_argument(app: App):
    app.tasks["charge"].options(fair_by="acme").enqueue("other")
    app.tasks["charge"].options(customer="other").enqueue("acme")
    assert app.customers.hold("acme", field="tenant").jobs == 1
    assert (states(app, "acme"), states(app, "other")) == (["scheduled"], ["ready"])


def test_customer_cannot_be_paused_if_its_name_looks_like_a_secret(app: App):
    with pytest.raises(UsageError, match="secret"):
        app.customers.hold("password=hunter2")
    assert app.customers.holds() == []


@pytest.mark.parametrize(("scope", "suggestion"), [("customers.*", "globex"), ("customers.hold", None)])
def test_suggestion_for_a_misspelled_customer_requires_permission_to_list_customers(
    app: App, scope: str, suggestion: str | None
):
    charges(app, "globex")
    assert run_with_scopes(app, [scope], customers.hold, value="globx").suggestion == suggestion


def test_suggestion_for_a_mistyped_customer_name_does_not_reveal_a_secret(app: App):
    charges(app, "password=hunter2")
    assert app.customers.hold("pasword-hunter2").suggestion is None


@pytest.mark.parametrize(("time_limit_us", "expected"), [(1, (5, False)), (-1, (2, True))])
def test_customer_is_paused_even_if_counting_their_jobs_times_out(
    app: App, monkeypatch: pytest.MonkeyPatch, time_limit_us: int, expected: tuple[int, bool]
):
    """The result states whether the count is complete."""
    monkeypatch.setattr(customers, "PAGE_SIZE", 2)
    monkeypatch.setattr(customers, "COUNT_TIME_LIMIT_US", time_limit_us)
    charges(app, "acme", 5)
    change = app.customers.hold("acme")
    assert (change.jobs, change.more) == expected
    assert states(app, "acme") == ["scheduled"] * 5


def test_list_by_tenant_shows_the_costs_of_each_tenant_with_the_highest_first(app: App, t: Harness):
    for tenant in ("acme", "globex", "globex"):
        app.tasks["charge"].options(fair_by=tenant).enqueue("other")
    app.tasks["charge"].options(customer=False).enqueue("no tenant")
    t.run_until_idle()
    listed = [(tenant.value, tenant.costs[0].amount) for tenant in app.customers.list("tenant")]
    assert listed == [("globex", Decimal("0.5")), ("acme", Decimal("0.25"))]


@pytest.mark.parametrize(
    "act",
    [
        lambda app, customer: app.customers.pause(customer).jobs,
        lambda app, customer: app.customers.erase(customer).jobs,
        lambda app, customer: app.jobs.cancel(customer=customer),
    ],
    ids=["pause", "erase", "cancel"],
)
def test_action_refuses_an_id_that_is_stored_escaped_and_names_its_stored_form(app: App, act):
    charges(app, "CORP\\ann")
    with pytest.raises(UsageError, match=r"stores this customer's id as CORP\\x5cann,"):
        act(app, "CORP\\ann")
    assert act(app, "CORP\\x5cann") == 1
