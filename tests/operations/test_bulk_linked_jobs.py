"""Bulk actions and their undo respect the links of a job to a flow, a schedule, a parent or a unique key."""

from uuid import UUID

import pytest

from relet import App, Flow
from relet.errors import Refused
from relet.testing import Harness
from tests.operations.shop import charges, make_shop, states

pytestmark = pytest.mark.usefixtures("t")


@pytest.fixture
def app() -> App:
    app = make_shop("sqlite:///:memory:")
    charge = app.tasks["charge"]

    @app.task(name="order", retry=1, customer="{customer}")
    def order(flow: Flow, customer: str, has_bug: bool = False) -> None:
        flow.run(charge.call(f"child of {customer}"))
        assert not has_bug
        flow.wait_for("approved")

    del order
    return app


def reason(app: App, action: UUID, outcome: str = "kept") -> str:
    """Return the reason why the action, or its undo, left exactly one job unchanged."""
    (job,) = app.bulk.jobs(action, outcome)
    return job.why


def test_undoing_a_bulk_cancel_restores_only_flows_that_had_not_started(app: App, t: Harness):
    app.tasks["order"].enqueue("started")
    t.run_until_idle()
    app.tasks["order"].enqueue("new")
    action = app.bulk.undo(app.bulk.start("cancel", task="order").id)
    assert (states(app, "started"), states(app, "new")) == (["cancelled"], ["cancelled", "ready"])
    assert "repeat its steps" in reason(app, action.id)


def test_bulk_rerun_skips_the_child_job_of_a_flow(app: App, t: Harness):
    app.tasks["order"].enqueue("acme")
    charges(app, "plain")
    t.run_until_idle()
    action = app.bulk.start("again", task="charge")
    assert (states(app, "child of acme"), states(app, "plain")) == (["succeeded"], ["succeeded", "ready"])
    assert "part of a flow" in reason(app, action.id, "skipped")


def test_undoing_a_bulk_snooze_restores_the_original_start_time_of_a_flow(app: App):
    job = app.tasks["order"].options(delay="1h").enqueue("acme")
    due = job.info().run_at
    app.bulk.undo(app.bulk.start("snooze", due="1d", task="order").id)
    assert (job.info().state, job.info().run_at) == ("scheduled", due)


def test_undoing_a_bulk_retry_reverts_ordinary_jobs_but_not_flows(app: App, t: Harness):
    app.tasks["order"].enqueue("acme", has_bug=True)
    charges(app, "plain", fails="declined")
    t.run_until_idle()
    action = app.bulk.undo(app.bulk.start("retry", state="dead").id)
    assert (action.done, states(app, "acme"), states(app, "plain")) == (2, ["ready"], ["dead"])
    assert "flow" in reason(app, action.id)


def test_undoing_a_bulk_delete_restores_ordinary_jobs_but_not_flows(app: App, t: Harness):
    """The steps of a deleted flow are gone."""
    app.tasks["order"].enqueue("acme", has_bug=True)
    charges(app, "plain", fails="declined")
    t.run_until_idle()
    action = app.bulk.start("delete", state="dead")
    assert (action.done, app.dead.count()) == (2, 0)
    assert (app.bulk.undo(action.id).kept, states(app, "acme"), states(app, "plain")) == (1, [], ["dead"])


def test_undoing_a_bulk_cancel_restores_a_job_whose_schedule_was_deleted(app: App):
    for name in ("deleted", "kept"):
        app.schedules.upsert_by_name(name, "charge", {"customer": name}, every="1h")
        app.schedules[name].trigger()
    action = app.bulk.start("cancel", task="charge")
    app.schedules["deleted"].delete()
    app.bulk.undo(action.id)
    assert (states(app, "deleted"), states(app, "kept")) == (["cancelled", "ready"], ["cancelled"])


def test_undoing_a_bulk_cancel_skips_a_unique_job_that_has_dependencies(app: App):
    parent = app.tasks["order"].options(unique="k").enqueue("parent")
    app.tasks["charge"].options(unique="k", after=[parent]).enqueue("acme")
    action = app.bulk.undo(app.bulk.start("cancel", task="charge").id)
    assert states(app, "acme") == ["cancelled"]
    assert "depends on other jobs" in reason(app, action.id)


@pytest.mark.parametrize(("order", "runs_with"), [(None, 2), ("account", 1)])
def test_bulk_rerun_enqueues_only_one_job_for_each_unique_key(app: App, t: Harness, order: str | None, runs_with: int):
    for n in (1, 1, 2):
        app.enqueue_by_name("charge", {"customer": "acme", "n": n}, unique="k", order=order)
        t.run_until_idle()
    action = app.bulk.start("again", task="charge")
    assert (action.done, action.skipped) == (1, 2)
    assert [job.args["n"] for job in app.jobs.list(pending=True)] == [runs_with]


def test_bulk_retry_skips_a_dead_job_whose_unique_key_is_taken(app: App, t: Harness):
    for customer in ("taken", "free"):
        app.tasks["charge"].options(unique=customer).enqueue(customer, fails="declined")
    t.run_until_idle()
    app.tasks["charge"].options(unique="taken").enqueue("taken")
    action = app.bulk.start("retry", task="charge")
    assert (action.done, states(app, "taken"), states(app, "free")) == (1, ["dead", "ready"], ["ready"])


def test_undoing_a_customer_pause_is_refused_and_suggests_the_resume_command(app: App):
    charges(app, "acme")
    app.customers.hold("acme")
    (action,) = app.bulk.list()
    with pytest.raises(Refused, match="relet customers resume"):
        app.bulk.undo(action.id)
    assert (app.bulk.get(action.id).state, states(app, "acme")) == ("done", ["scheduled"])
