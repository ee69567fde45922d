"""Test how the undo of a flow treats child jobs that had already failed."""

from contextlib import suppress

from relet import App, Flow, Reject
from relet.errors import JobFailed
from relet.testing import Harness
from tests.work.flows.conftest import postgres_in_ci
from tests.work.flows.queries import undo_dead, undo_job

pytestmark = postgres_in_ci


def test_cancelling_a_flow_cancels_a_failed_child_job_that_is_being_retried(app: App, t: Harness):
    @app.task(queue="mail")
    def notify() -> None:
        raise Reject("the address is unknown")

    @app.task
    def order(flow: Flow) -> None:
        with suppress(JobFailed):
            flow.run(notify.call())
        flow.wait_for("paid")

    job = order.enqueue()
    t.run_until_idle()
    (child,) = app.jobs.list(state="dead")
    app.queues["mail"].pause()
    app.dead.retry(child.id)

    job.cancel()
    t.run_until_idle()

    assert app.job(child.id).state == "cancelled"


def test_undoing_opposite_transfers_between_two_accounts_does_not_deadlock(app: App, t: Harness):
    released: list[str] = []

    @app.task
    def reserve(account: str) -> str:
        return account

    @app.task
    def release(account: str) -> None:
        released.append(account)

    @app.task(order="{account}", order_on_dead="continue", retry=1)
    def credit(flow: Flow, account: str) -> None:
        flow.step(reserve.call(f"credit {account}"), undo=release)
        raise RuntimeError("a bug")

    @app.task(order="{account}", order_on_dead="continue", retry=1)
    def transfer(flow: Flow, account: str, to: str) -> None:
        flow.step(reserve.call(f"debit {account}"), undo=release)
        with suppress(JobFailed):
            flow.run(credit.call(to))
        raise RuntimeError("a bug")

    transfers = []
    for accounts in ("ab", "ba"):
        transfers.append(transfer.enqueue(*accounts))
        t.run_until_idle(skip_ahead=True)

    for job in transfers:
        undo_dead(app, job)
    t.advance("5m")
    t.run_until_idle()
    t.advance("5m")
    t.run_until_idle()

    assert sorted(released) == ["credit a", "credit b", "debit a", "debit b"]
    assert [undo_job(app, job).state for job in transfers] == ["succeeded", "succeeded"]
