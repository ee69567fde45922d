"""A flow that is retried after its undo starts a new round, which ignores the steps and events of earlier rounds."""

from typing import Any

import pytest

from relet import App, Context, Flow, Job, Reject
from relet.errors import Refused
from relet.testing import Harness
from tests.store.beds import Bed
from tests.support.units import DAY
from tests.work.flows.conftest import BedHarness
from tests.work.flows.queries import row, undo_job


class Payments:
    """A flow that pays each of `amounts`, waits for an event if `waits` is set, and then raises `error`."""

    def __init__(self, app: App) -> None:
        self.amounts: list[int] = []
        self.waits = False
        self.error: Exception = Reject()
        self.refunded: list[int] = []

        @app.task(name="pay")
        def pay(cents: int) -> int:
            return cents

        @app.task(name="refund")
        def refund(cents: int) -> None:
            self.refunded.append(cents)

        @app.task(name="order", retry=1)
        def order(flow: Flow) -> None:
            for cents in self.amounts:
                flow.step(pay.call(cents), key=str(cents), undo=refund)
            if self.waits:
                flow.wait_for("approved", bool)
            raise self.error

        self.order = order


@pytest.fixture
def payments(app: App) -> Payments:
    return Payments(app)


def undone_flow(t: Harness, payments: Payments) -> Job[Any]:
    """Return a dead flow that has paid and refunded 100 cents."""
    payments.amounts = [100]
    job = payments.order.enqueue()
    t.run_until_idle()
    assert payments.refunded == [100]
    payments.refunded.clear()
    return job


@pytest.mark.slow
@pytest.mark.parametrize("amounts", [[100], [7]], ids=["same step", "other step"])
def test_second_undo_of_a_flow_does_not_repeat_the_first(app: App, t: Harness, payments: Payments, amounts: list[int]):
    """The flow was undone, retried and failed again. Only the steps of the retry are reversed."""
    job = undone_flow(t, payments)
    payments.amounts = amounts
    app.dead.retry(job.id)
    t.run_until_idle()
    assert (payments.refunded, row(app, undo_job(app, job)).state) == (amounts, "succeeded")


def test_child_gets_a_new_idempotency_key_in_each_round(app: App, bed: Bed, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(App, "_uses_override_store", False)  # Only then do children get ids as in production.
    keys: list[str] = []

    @app.task
    def bill(ctx: Context) -> None:
        keys.append(ctx.idempotency_key)

    @app.task
    def monthly(flow: Flow, month: int) -> None:
        flow.run(bill.call())
        flow.sleep("30d")
        if month == 1:
            flow.again(2)

    with BedHarness(app, bed) as t:
        monthly.enqueue(1)
        t.run_until_idle()
        assert app.jobs.delete_all(task=bill) == 1  # An id that is still taken would not be used again in any case.
        t.run_until_idle(skip_ahead=True)
    assert len(set(keys)) == 2


@pytest.mark.slow
def test_flow_cannot_be_deleted_until_its_latest_run_is_undone(app: App, t: Harness, bed: Bed, payments: Payments):
    """The flow was undone once already, but was then retried and failed again."""
    job, store = undone_flow(t, payments), bed.open()
    payments.error = KeyError()
    app.dead.retry(job.id)
    t.run_until_idle()
    with pytest.raises(Refused):
        store.delete_dead(job.id.bytes)
    store.undo_dead(job.id.bytes, "ann")
    t.run_until_idle()
    assert (payments.refunded, store.delete_dead(job.id.bytes)) == ([100], True)


@pytest.mark.parametrize("resolved", [False, True])
def test_cleanup_of_old_jobs_keeps_a_failed_flow_undoable(
    app: App, t: Harness, bed: Bed, payments: Payments, resolved: bool
):
    """The dead letter is either unresolved or was resolved recently."""

    @app.task(retry=1)
    def pays_in_child(flow: Flow) -> None:
        flow.run(app.tasks["pay"].call(1))
        raise KeyError

    job, store = pays_in_child.enqueue(), bed.open()
    t.run_until_idle()
    t.advance("2d")
    if resolved:
        store.resolve_dead(job.id.bytes, True, "ann", "")
    t.advance("23h")
    store.prune(DAY, DAY, 10)
    assert (row(app, undo_job(app, job)).state, payments.refunded) == ("waiting", [])
