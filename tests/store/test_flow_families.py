"""Counting the flows that a cancel can undo, and a flow that meets a passing deadlock."""

import pytest

from relet import App, Flow
from relet.store.db.db_connection import EventLoopDeadlock, SelfDeadlock
from relet.testing import Harness
from tests.work.flows.conftest import app, bed, flows_postgres, t

__all__ = ["app", "bed", "flows_postgres", "t"]


def test_family_without_plain_children_has_the_same_flows_to_undo(app: App, t: Harness):
    @app.task(name="charge")
    def charge() -> int:
        return 1

    @app.task(name="refund")
    def refund(payment: int) -> None: ...

    @app.task(name="ship", queue="paused")
    def ship() -> None: ...

    @app.task(name="order")
    def order(flow: Flow, depth: int) -> None:
        flow.step(charge.call(), undo=refund)
        below = {name: order.call(depth - 1) for name in "ab" if depth}
        flow.run_all({"ship": ship.call(), **below})

    app.queues["paused"].pause()
    order.enqueue(2)
    t.run_until_idle()

    job_ids = [job.id.bytes for task in (ship, order) for job in app.jobs.list(task=task)]
    assert len(job_ids) == 14
    with app._shared_store.use() as store:
        for job_id in job_ids:
            whole, flows = (store.insights.family([job_id], only_flows=only) for only in (False, True))
            assert flows.flows_to_undo == whole.flows_to_undo
            assert len(whole.flows_to_undo) == 7
            assert len(flows.jobs) <= 8 < len(whole.jobs)


@pytest.mark.parametrize(("error", "state"), [(EventLoopDeadlock, "succeeded"), (SelfDeadlock, "dead")])
def test_flow_is_retried_only_after_a_deadlock_that_can_pass(app: App, t: Harness, error, state):
    @app.task(name="order")
    def order(flow: Flow) -> None:
        if flow.attempt == 1:
            raise error("the lock is held")

    job = order.enqueue()
    t.run_until_idle(skip_ahead=True)

    assert job.state == state
