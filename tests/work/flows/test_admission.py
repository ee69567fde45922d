"""Test that a flow's jobs enter the closed queues that wait for the flow, but no line that an ancestor heads."""

import pytest

from relet import App, Flow
from relet.testing import Harness
from tests.store.beds import Bed
from tests.work.flows.queries import steps


@pytest.mark.parametrize("closed_by", ["max_backlog", "ann"])
def test_running_flow_can_still_enqueue_children_after_its_queue_is_closed(
    app: App, t: Harness, bed: Bed, closed_by: str
):
    """This includes the queue of a parent flow."""

    @app.task(queue="outer")
    def ship(n: int) -> int:
        return n

    @app.task(queue="inner")
    def pack(flow: Flow, n: int) -> int:
        flow.start(ship.call(-n))
        return flow.run(ship.call(n)) + flow.run(ship.options(queue="inner").call(n), key="again")

    @app.task(queue="outer")
    def order(flow: Flow, n: int) -> int:
        return flow.run(pack.call(n))

    jobs = app.enqueue_many([order.call(n) for n in (1, 2)])
    t.run_at_most({pack: 0})
    store = bed.open()
    for queue in ("outer", "inner"):
        store.close_queue(queue, closed_by, "")
    t.run_until_idle()

    assert [job.result(0) for job in jobs] == [2, 4]
    assert (t.result(ship, n=-1).value, t.result(ship, n=-2).value) == (-1, -2)


@pytest.mark.parametrize("method", ["run", "start"])
@pytest.mark.parametrize(("queue", "closed_by"), [("other", "max_backlog"), ("default", "budget tokens")])
def test_flow_waits_while_the_queue_of_its_child_job_refuses_new_jobs(
    app: App, t: Harness, bed: Bed, method: str, queue: str, closed_by: str
):
    """Either another queue is closed, or a budget is exhausted."""

    @app.task(queue=queue)
    def ship() -> None: ...

    @app.task
    def order(flow: Flow) -> None:
        getattr(flow, method)(ship.call())

    job = order.enqueue()
    store = bed.open()
    store.close_queue(queue, closed_by, "")
    t.play("10s")
    (record,) = steps(app, job).values()
    assert (job.state, f"was closed by {closed_by}" in record.error) == ("scheduled", True)
    t.refute_enqueued(ship)

    store.resume_queue(queue)
    t.run_until_idle(skip_ahead=True)
    (record,) = steps(app, job).values()
    assert (job.state, record.state, record.error) == ("succeeded", "done", "")
    assert [shipped.state for shipped in app.jobs.list(task=ship.name)] == ["succeeded"]


def test_flow_fails_instead_of_deadlocking_when_a_nested_job_shares_its_order_key(app: App, t: Harness):
    @app.task(order="account")
    def book() -> None: ...

    @app.task(retry=1)
    def invoice(flow: Flow) -> None:
        flow.run(book.call())

    @app.task(order="account", retry=1)
    def close_month(flow: Flow) -> None:
        flow.run(invoice.call())

    job = close_month.enqueue()
    t.run_until_idle()

    assert "would wait for this flow, through its parents, its order key" in app.dead.get(job.id).error
    t.refute_enqueued(book)
