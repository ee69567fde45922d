"""Pruning and purging keep the jobs that a flow still needs, and remove the others."""

from relet import App, Flow, State
from relet.testing import Harness
from tests.store.beds import Bed
from tests.store.contract.test_batches import start_batch
from tests.store.helpers import Worker, new, put_new
from tests.support.purge import purge_queue
from tests.support.units import DAY
from tests.work.flows.queries import row, steps, undo_job
from tests.work.flows.shop import Shop


def test_purging_a_queue_keeps_an_undo_job_that_is_waiting_to_be_retried(app: App, t: Harness, bed: Bed):
    shop, store = Shop(app), bed.open()
    job = shop.order.enqueue()
    t.run_until_idle()
    shop.breaks(refund_100=ConnectionError())
    job.cancel()
    t.run_until_idle()
    assert row(app, undo_job(app, job)).state is State.SCHEDULED
    put_new(store, delay_us=DAY)

    assert purge_queue(store, "default", "ann", 10) == 1

    shop.breaks()
    t.run_until_idle(skip_ahead=True)
    assert shop.money == 0


def test_unrelated_jobs_are_pruned_while_a_flow_waits_for_its_child_job(app: App, t: Harness, bed: Bed):
    store = bed.open()
    batch, callbacks, old_jobs = start_batch(store, [new(queue="old"), new(queue="old")])
    store.cancel_many(list(callbacks.values()), "", "ann", 0)
    worker = Worker(store, queues=("old",))
    worker.end(worker.take())
    worker.bury(worker.take())
    store.resolve_dead(old_jobs[1], True, "ann", "")
    bed.advance(2 * DAY)

    @app.task
    def child() -> None: ...

    @app.task
    def parent(flow: Flow) -> None:
        flow.run(child.options(delay="1h").call())

    job = parent.enqueue()
    t.run_until_idle()
    assert [step.state for step in steps(app, job).values()] == ["open"]

    store.prune(DAY, DAY, 100)

    assert store.insights.jobs_by_id(old_jobs) == {}
    assert store.insights.batch(batch) is None
