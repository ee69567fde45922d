"""An action on many dead letters changes those that it can, and reports the rest."""

from typing import Any

import pytest

from relet import App
from relet.errors import UsageError
from relet.operations import dead
from relet.operations.operation import AnyOperation, Invocation
from relet.operations.perform import perform
from relet.operations.python import run_operation
from relet.testing import Harness
from relet.web.visitor import Role, Visitor
from tests.operations.shop import charges, make_shop, states
from tests.work.flows.conftest import one_engine


@pytest.fixture
def app() -> App:
    return make_shop("sqlite:///:memory:")


@pytest.mark.parametrize(
    "operation", [dead.delete_many, dead.resolve_many, dead.retry_many], ids=["delete", "resolve", "retry"]
)
def test_dead_letter_action_skips_and_reports_a_job_that_was_already_retried(
    app: App, t: Harness, operation: AnyOperation
):
    charges(app, "acme", 2, "declined")
    t.run_until_idle()
    retried, still_dead = (letter.id for letter in app.dead.list())
    app.dead.retry(retried)
    changes = run_operation(app, operation, ids=[retried, still_dead])
    assert (changes.done, [change.id for change in changes.refused]) == (1, [str(retried)])
    assert (app.job(retried).info().state, app.dead.count()) == ("ready", 0)


def test_retry_with_a_new_argument_skips_the_jobs_whose_task_does_not_accept_it(app: App, t: Harness):
    @app.task(name="notify", retry=1, customer="{customer}")
    def notify(customer: str) -> None:
        raise ValueError(customer)

    unfit = notify.enqueue("acme")
    charges(app, "acme", fails="declined")
    t.run_until_idle()
    changes = run_operation(app, dead.retry_many, all=True, patch={"fails": ""})
    t.run_until_idle()
    assert [change.id for change in changes.refused] == [str(unfit.id)]
    assert states(app, "acme") == ["dead", "succeeded"]


@one_engine
@pytest.mark.parametrize("change", [{"patch": {"n": 1}}, {"words": {"n": "1"}}, {"unset": ["n"]}], ids=str)
def test_retry_refuses_to_both_replace_and_edit_the_job_arguments(app: App, t: Harness, change: dict[str, Any]):
    charges(app, "acme", fails="declined")
    t.run_until_idle()
    with pytest.raises(UsageError, match="cannot be combined"):
        run_operation(app, dead.retry, id=app.dead.list()[0].id, args={"customer": "acme"}, **change)
    assert states(app, "acme") == ["dead"]


@one_engine
@pytest.mark.slow
def test_action_that_reaches_its_time_limit_reports_its_progress_and_can_be_continued(app: App, t: Harness):
    page = 500
    charges(app, "acme", page + 1, "declined")
    t.run_until_idle()
    visitor = Visitor("ann", Role.ADMIN, "python")
    with app._shared_store.use() as store:
        call = Invocation(app, store, visitor, app.ids.job(), time_limit_us=1, on_item=lambda _: t.clock.advance(1))
        results = [perform(call, dead.delete_many, dead.ManyDead(all=True)) for _ in range(2)]
    assert [(result.done, result.more) for result in results] == [(page, True), (1, False)]
