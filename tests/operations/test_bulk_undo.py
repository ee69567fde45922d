"""A bulk action and its undo never lose or duplicate a job, even with crashes, concurrent actions or flows."""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from relet import App, Flow
from relet.errors import Refused
from relet.job.outcome import Ended, Outcome
from relet.operations import bulk_actions, bulk_steps, verbs
from relet.operations.python import run_operation
from relet.store.port.admin import BulkRow
from relet.testing.manual_worker import ManualWorker
from tests.app.work import work_off
from tests.operations.shop import charges, make_shop, states
from tests.support.loops import repeat_while
from tests.support.units import DAY


@pytest.fixture(autouse=True)
def to_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk_actions, "FOREGROUND_TIME_US", 10**9)
    monkeypatch.setattr(bulk_actions, "PREVIEW_TIME_LIMIT_US", 10**9)


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with make_shop(shared_url) as app:
        yield app


@pytest.fixture
def refunds(app: App) -> list[str]:
    """Start a flow that pays and then waits for the event "approved". Return the list that records its refunds."""
    made: list[str] = []

    @app.task(name="pay", customer="{customer}")
    def pay(customer: str) -> str:
        return customer

    @app.task(name="refund")
    def refund(receipt: str) -> None:
        made.append(receipt)

    @app.task(name="order", customer="{customer}")
    def order(flow: Flow, customer: str) -> None:
        flow.step(pay.call(customer), undo=refund)
        flow.wait_for("approved", bool)

    order.enqueue("acme")
    work_off(app)
    assert len(app.jobs.list()) == 2, app.jobs.list()[0].error
    return made


def snapshot(app: App) -> list[object]:
    jobs = [job for job in app.jobs.list() if job.state != "cancelled"]
    return [app.dead.count(), *sorted(str((job.args, job.state, job.priority, job.run_at)) for job in jobs)]


VERBS = ["cancel", "snooze", "prioritize", "resolve", "reopen", "again", "retry", "delete"]


def three_for(app: App, verb: str) -> dict[str, Any]:
    """Create three jobs that the action `verb` can change, and return the arguments that start the action."""
    charges(app, "acme", 3, "" if verb in ("again", "delete") else "declined")
    if verb not in ("cancel", "snooze", "prioritize"):
        work_off(app)
    if verb == "reopen":
        app.bulk.start("resolve", customer="acme")
    return {"customer": "acme", "due": "1h", "priority": "high"}


@pytest.mark.parametrize("verb", VERBS)
def test_stalled_worker_cannot_continue_a_bulk_action_that_has_been_undone(
    app: App, verb: Any, monkeypatch: pytest.MonkeyPatch
):
    given, before = three_for(app, verb), snapshot(app)
    monkeypatch.setattr(bulk_steps, "STEP_SIZE", 2)
    with monkeypatch.context() as patch:
        patch.setattr(bulk_actions, "FOREGROUND_TIME_US", 0)
        action = app.bulk.start(verb, **given)
    with closing(app.open_store()) as store:
        for _ in repeat_while(lambda: not app.bulk.get(action.id).done):
            bulk_steps.step(store, action.id.bytes, app.ids)
        assert snapshot(app) != before
        fence = store.fence_bulk

        def frozen(row: BulkRow, token: bytes) -> Any:
            app.bulk.undo(action.id)
            return fence(row, token)

        monkeypatch.setattr(bulk_steps, "LEASE_US", 0)
        monkeypatch.setattr(store, "fence_bulk", frozen)
        assert bulk_steps.step(store, action.id.bytes, app.ids)
    action = app.bulk.get(action.id)
    assert snapshot(app) == before
    assert (action.state, action.done, action.undone) == ("undone", 2, 2)


def test_undoing_two_concurrent_bulk_cancels_of_the_same_job_restores_it_only_once(
    app: App, monkeypatch: pytest.MonkeyPatch
):
    charges(app, "acme")
    with closing(ManualWorker(app.open_store, app.ids.session(), app.tasks, app.clock, DAY, ())) as hand:
        claim = hand.claim(["charge"])
        assert claim is not None
        with monkeypatch.context() as patch:
            patch.setattr(bulk_actions, "FOREGROUND_TIME_US", 0)
            slower = app.bulk.start("cancel", customer="acme")
        with closing(app.open_store()) as store:
            fence = store.fence_bulk

            def overtaken(row: BulkRow, token: bytes) -> Any:
                app.bulk.start("cancel", customer="acme")
                return fence(row, token)

            monkeypatch.setattr(store, "fence_bulk", overtaken)
            for _ in repeat_while(lambda: bulk_steps.step(store, slower.id.bytes, app.ids)):
                pass
        hand.settle(hand.run(claim)[0], Outcome(Ended.CANCEL))
    assert [app.bulk.undo(action.id).undone for action in app.bulk.list()] == [1, 0]
    assert states(app, "acme") == ["cancelled", "ready"]


def test_undoing_a_bulk_retry_returns_jobs_to_the_dead_letter_queue_unless_they_have_already_run(app: App):
    with app.batch("all") as batch:
        batch.add_many(app.tasks["charge"].call("acme", n, "declined") for n in range(2))
        batch.add(app.tasks["charge"].options(delay="1h").call("other"))
    app.enqueue_by_name("charge", {"customer": "acme", "fails": "no"}, unique="u", order="o", fair_by="acme")
    work_off(app)
    app.dead.resolve(app.dead.list()[0].id, by="ann", note="known")
    before = app.dead.list(resolved=None), app.batches.list()
    action = run_operation(app, bulk_actions.start, verb="retry", ids=[one.id for one in before[0]])
    assert (action.done, app.dead.list(resolved=None)) == (3, [])
    assert app.bulk.undo(action.id).undone == 3
    assert (app.dead.list(resolved=None), app.batches.list()) == before

    action = app.bulk.start("retry", customer="acme")
    work_off(app)
    assert app.bulk.undo(action.id).kept == 2


def test_bulk_delete_skips_jobs_that_are_too_large_to_back_up_for_undo(app: App, monkeypatch: pytest.MonkeyPatch):
    for module in (bulk_steps, verbs):
        monkeypatch.setattr(module, "MAX_TRANSACTION_CHARS", 50)
    charges(app, "acme", 3)
    app.bulk.undo(app.bulk.start("cancel", customer="acme").id)
    assert app.bulk.start("delete", customer="acme").skipped == 3
    assert states(app, "acme") == ["cancelled"] * 3 + ["ready"] * 3


def test_job_cancelled_by_two_bulk_actions_is_restored_only_once(app: App):
    charges(app, "acme")
    with closing(ManualWorker(app.open_store, app.ids.session(), app.tasks, app.clock, DAY, ())) as hand:
        claim = hand.claim(["charge"])
        assert claim is not None
        actions = [app.bulk.start("cancel", customer="acme") for _ in range(2)]
        hand.settle(hand.run(claim)[0], Outcome(Ended.CANCEL, error="in the task's own words"))
    for action in actions:
        app.bulk.undo(action.id)
    assert states(app, "acme") == ["cancelled", "ready"]


def test_flow_cancelled_by_a_bulk_action_runs_its_undo_actions(app: App, refunds: list[str]):
    assert app.bulk.preview("cancel", task="order.undo").matched == 1
    action = app.bulk.start("cancel", queue="default", undo_steps=True)
    work_off(app)
    assert (refunds, action.selected) == (["acme"], 1)


@pytest.mark.usefixtures("refunds")
def test_undoing_a_bulk_snooze_wakes_a_flow_whose_event_has_arrived(app: App):
    app.bulk.undo(app.bulk.start("snooze", due="1h", task="order").id)
    work_off(app)
    assert states(app, "acme") == ["scheduled"]
    action = app.bulk.start("snooze", due="1h", task="order")
    app.emit("approved")
    app.bulk.undo(action.id)
    work_off(app)
    assert states(app, "acme") == ["succeeded"]


@pytest.mark.slow
def test_undoing_a_bulk_cancel_of_encrypted_jobs_requires_the_encryption_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    url = f"sqlite:///{tmp_path}/jobs.db"
    with make_shop(url) as keyless:
        monkeypatch.setenv("RELET_KEYS", "k" * 43)
        with make_shop(url) as app:
            charges(app, "acme")
            action = keyless.bulk.start("cancel", task="charge")
            with pytest.raises(Refused, match="RELET_KEYS"):
                keyless.bulk.undo(action.id)
            app.bulk.undo(action.id)
            assert states(app, "acme") == ["cancelled", "ready"]


def test_ordered_jobs_keep_their_order_when_a_bulk_cancel_is_undone(app: App, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(bulk_steps, "STEP_SIZE", 2)
    seen: list[int] = []

    @app.task(name="change", order="doc")
    def change(n: int) -> None:
        seen.append(n)

    app.enqueue_many(change.call(n) for n in range(5))
    for _ in range(2):
        app.bulk.undo(app.bulk.start("cancel", task="change").id)
    work_off(app)
    app.bulk.start("again", state="succeeded")
    app.bulk.undo(app.bulk.start("cancel", task="change").id)
    work_off(app)
    assert seen == [*range(5)] * 2


def test_job_backup_from_an_older_schema_can_be_restored(app: App):
    charges(app, "acme")
    work_off(app)
    (job,) = app.jobs.list()
    with app._shared_store.use() as store:
        backup = json.loads(store.back_up([job.id.bytes])[job.id.bytes])
        backup["finished"] = [row[:9] for row in backup["finished"]]
        store.delete_job(job.id.bytes)
        assert store.restore({job.id.bytes: json.dumps(backup)})
    assert app.jobs.list() == [job]


@pytest.mark.parametrize("verb", ["cancel", "snooze"])
def test_undo_does_not_restore_the_delay_of_a_breaker_that_has_closed(app: App, verb: Any) -> None:
    calls: list[str] = []

    @app.task(name="call_bank")
    def call_bank() -> None:
        with app.breaker("bank"):
            calls.append("made")

    with app.breaker("bank"):  # The first use creates the breaker.
        pass
    app.breakers.flush()
    app.breakers["bank"].open(until="1d")
    job = call_bank.enqueue()
    work_off(app)
    assert (job.state, calls) == ("scheduled", [])

    action = app.bulk.start(verb, task=call_bank, due="2d" if verb == "snooze" else None)
    app.breakers["bank"].close()
    app.bulk.undo(action.id)
    work_off(app)
    assert calls == ["made"]
