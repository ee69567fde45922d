"""A flow's children keep the order of their calls, although their ids are hashes and they share one instant."""

from datetime import timedelta

import pytest

from relet import App, Flow, Limit, Reject
from relet.formats.moment import from_at
from relet.operations import bulk, bulk_actions, bulk_steps, rerun
from relet.operations.python import run_operation
from tests.work.flows.conftest import BedHarness

ENTRIES = list(range(12))
ORDERED = {"order": "account", "order_on_dead": "continue"}
OPTIONS = {
    "ordered": ORDERED,
    "plain": {},
    "limited": {"limits": [Limit("bank", concurrency=1)]},
    "fair": {"fair_by": "acme"},
}


class Ledger:
    def __init__(self, app, options):
        self.applied = []
        self.is_down = False
        self.call_options = {}

        @app.task(name="apply", queue="ledger", **options)
        def apply(entry: int) -> None:
            if self.is_down:
                raise Reject("the ledger is down")
            self.applied.append(entry)

        @app.task
        def start_each(flow: Flow) -> None:
            for entry in ENTRIES:
                flow.start(apply.options(**self.call_options).call(entry), key=entry)

        @app.task
        def run_all(flow: Flow) -> None:
            flow.run_all({entry: apply.options(**self.call_options).call(entry) for entry in ENTRIES})

        self.start_each = start_each
        self.run_all = run_all


@pytest.fixture
def options():
    return ORDERED


@pytest.fixture
def ledger(app, options):
    return Ledger(app, options)


@pytest.fixture
def t(app, bed, ledger, monkeypatch):
    """A harness that derives the ids, as a real worker does, and whose actions need several pages."""
    monkeypatch.setattr(App, "_uses_override_store", False)
    monkeypatch.setattr(bulk_steps, "STEP_SIZE", 5)
    monkeypatch.setattr(bulk, "BATCH_SIZE", 5)
    with BedHarness(app, bed) as harness:
        yield harness


def run_bulk(app, t, operation, **params):
    action = run_operation(app, operation, **params)
    while bulk_steps.step_any(t._store, app.ids):
        pass
    return action


@pytest.mark.parametrize("how", ["dead", "jobs", "bulk"])
def test_retried_children_keep_their_order(app, t, ledger, how):
    ledger.is_down = True
    ledger.start_each.enqueue()
    t.run_until_idle()
    ledger.is_down = False
    if how == "dead":
        app.dead.retry_all(queue="ledger")
    elif how == "jobs":
        run_operation(app, rerun.retry_many, queue="ledger")
    else:
        run_bulk(app, t, bulk_actions.start, verb="retry", queue="ledger")
    t.run_until_idle()
    assert ledger.applied == ENTRIES


@pytest.mark.parametrize("options", OPTIONS.values(), ids=OPTIONS)
def test_children_keep_their_order_when_their_flow_is_retried(t, ledger):
    ledger.is_down = True
    job = ledger.run_all.enqueue()
    t.run_until_idle()
    ledger.is_down = False
    job.retry()
    t.run_until_idle()
    assert ledger.applied == ENTRIES


@pytest.mark.parametrize("options", [ORDERED, {}], ids=["ordered", "plain"])
@pytest.mark.parametrize("how", ["again", "bulk again", "undo", "prioritize"])
def test_requeued_children_keep_their_order(app, t, ledger, how):
    queue = app.queues["ledger"]
    queue.pause()
    ledger.start_each.enqueue()
    t.run_until_idle()
    if how == "again":
        queue.purge()
        app.jobs.again_all(queue="ledger")
    elif how == "bulk again":
        queue.purge()
        run_bulk(app, t, bulk_actions.start, verb="again", queue="ledger")
    elif how == "undo":
        action = run_bulk(app, t, bulk_actions.start, verb="cancel", queue="ledger")
        run_bulk(app, t, bulk_actions.undo, id=action.id)
    else:
        app.jobs.prioritize_all("high", queue="ledger")
    queue.resume()
    t.run_until_idle()
    assert ledger.applied == ENTRIES


@pytest.mark.parametrize("options", OPTIONS.values(), ids=OPTIONS)
@pytest.mark.parametrize("option", ["at", "delay"])
def test_children_that_are_due_together_start_in_order(t, ledger, option):
    hour = timedelta(hours=1)
    ledger.call_options = {option: hour if option == "delay" else from_at(t.clock.now()) + hour}
    ledger.start_each.enqueue()
    t.run_until_idle()
    t.advance("2h")
    t.run_until_idle()
    assert ledger.applied == ENTRIES
