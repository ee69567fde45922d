"""An operation that acts on behalf of another operation also requires the scope of that operation."""

from typing import Any

import pytest

from relet import App
from relet.operations import access, bulk_actions, customers
from relet.operations.perform import Forbidden
from relet.testing import Harness
from relet.web.visitor import Role, Visitor
from tests.operations.scoped import run_with_scopes
from tests.operations.shop import charges, make_shop, states
from tests.work.flows.conftest import one_engine

pytestmark = [one_engine, pytest.mark.usefixtures("t")]

BULK_SCOPES: dict[str, tuple[dict[str, Any], str]] = {
    "cancel": ({"verb": "cancel"}, "jobs.cancel-matching"),
    "snooze": ({"verb": "snooze", "due": "1h"}, "jobs.snooze-matching"),
    "prioritize": ({"verb": "prioritize", "priority": "high"}, "jobs.prioritize-matching"),
    "retry": ({"verb": "retry"}, "dead.retry-matching"),
    "resolve": ({"verb": "resolve"}, "dead.resolve-matching"),
    "reopen": ({"verb": "reopen"}, "dead.resolve-matching"),
    "again": ({"verb": "again"}, "jobs.run-again-matching"),
    "delete finished": ({"verb": "delete"}, "jobs.delete-matching"),
    "delete by state": ({"verb": "delete", "state": "dead"}, "dead.delete-matching"),
    "delete by cause": ({"verb": "delete", "causes": ["0123456789abcdef"]}, "dead.delete-matching"),
    "delete unresolved": ({"verb": "delete", "resolved": False}, "dead.delete-matching"),
}


@pytest.fixture
def app() -> App:
    return make_shop("sqlite:///:memory:")


@pytest.mark.parametrize("case", BULK_SCOPES)
def test_bulk_action_also_requires_permission_for_the_underlying_job_operation(app: App, case: str):
    params, scope = BULK_SCOPES[case]
    other_scopes = ["bulk.*", *{other for _, other in BULK_SCOPES.values()} - {scope}]

    with pytest.raises(Forbidden, match=scope):
        run_with_scopes(app, other_scopes, bulk_actions.start, customer="acme", **params)
    assert app.bulk.list() == []
    action = run_with_scopes(app, ["bulk.*", scope], bulk_actions.start, customer="acme", **params)

    with pytest.raises(Forbidden, match=scope):
        run_with_scopes(app, other_scopes, bulk_actions.undo, id=str(action.id))
    assert run_with_scopes(app, ["bulk.*", scope], bulk_actions.undo, id=str(action.id)).state == "undone"


def test_undoing_a_bulk_cancel_without_permission_leaves_the_jobs_cancelled(app: App):
    charges(app, "acme")
    action = app.bulk.start("cancel", customer="acme")
    with pytest.raises(Forbidden):
        run_with_scopes(app, ["bulk.*"], bulk_actions.undo, id=str(action.id))
    assert (app.bulk.get(action.id).state, states(app, "acme")) == ("done", ["cancelled"])


@pytest.mark.parametrize(("scopes", "costs"), [(["customers.*"], 0), (["customers.*", "costs.sum"], 1)])
def test_the_customer_list_shows_costs_only_to_a_token_that_may_read_costs(
    app: App, t: Harness, scopes: list[str], costs: int
):
    charges(app, "acme", 1, "declined")
    t.run_until_idle()
    (acme,) = run_with_scopes(app, scopes, customers.ls).customers
    assert (acme.dead, len(acme.costs)) == (1, costs)


@pytest.mark.parametrize("wanted", [["*"], ["dead.list"], ["jobs.list", "dead.list"], ["job*"], ["queues.*"]], ids=str)
def test_token_cannot_create_token_with_wider_scopes(app: App, wanted: list[str]):
    own = ["tokens.add", "jobs.*", "queues.?"]
    with pytest.raises(Forbidden):
        run_with_scopes(app, own, access.add, name="ci", role="viewer", scopes=wanted)
    run_with_scopes(app, own, access.add, name="ci", role="viewer", scopes=["jobs.*", "jobs.list"])
    with app._shared_store.use() as store:
        assert [token.scopes for token in store.tokens()] == [("jobs.*", "jobs.list")]


def test_an_operation_is_allowed_only_if_both_the_role_and_the_token_scopes_permit_it():
    operator = Visitor("ann", Role.OPERATOR, "token", ["jobs.*"])
    assert [operator.may("jobs.cancel", role) for role in Role] == [True, True, False]
    assert not operator.may("dead.list", Role.VIEWER)
