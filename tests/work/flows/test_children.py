"""Test child jobs that finish while their flow starts to wait, or that an operator retries separately."""

from contextlib import suppress

import pytest

from relet import App, Cancel, Flow, Reject
from relet.errors import JobFailed
from relet.testing import Harness
from tests.store.beds import Bed, PostgresBed
from tests.work.flows.queries import row, steps, undo_dead, undo_job
from tests.work.flows.shop import Shop


@pytest.mark.slow
@pytest.mark.parametrize("then", ["retry", "undo", "catch"])
def test_flow_does_not_rerun_a_successful_child_job_that_was_deleted(app: App, t: Harness, bed: Bed, then: str):
    shop = Shop(app)

    @app.task
    def pays(flow: Flow) -> str:
        with suppress(JobFailed if then == "catch" else KeyError):
            return flow.run(shop.charge.call(5), undo=app.tasks["refund"])
        flow.sleep("1h")
        raise Cancel

    shop.breaks(charge=Reject())
    job, store = pays.enqueue(), bed.open()
    t.run_until_idle()
    shop.breaks()
    (child,) = app.dead.list(task="charge")
    app.dead.retry(child.id)
    t.run_until_idle()
    assert (store.delete_job(child.id.bytes), shop.money) == ("succeeded", 5)
    if then != "catch":
        app.dead.retry(job.id) if then == "retry" else undo_dead(app, job)
    t.run_until_idle(skip_ahead=True)
    assert (len(shop.charges), shop.money) == (1, 5 if then == "retry" else 0)
    assert then != "retry" or job.result(0) in shop.charges


def test_undoing_a_flow_does_not_hang_when_its_child_job_ends_concurrently(app: App, t: Harness, bed: Bed):
    shop = Shop(app)
    job = shop.order.enqueue()
    t.run_at_most({shop.charge: 0})
    t.crash(shop.charge, at="before_commit")
    job.cancel()
    t.run_at_most({shop.charge: 0, app.tasks["order.undo"]: 0})
    child, ending = steps(app, job)["charge[postage]"].child_id or b"", bed.open().begin()
    ending.store.cancel(child, "", "ann", 0)
    if isinstance(bed, PostgresBed):  # SQLite allows only one writer at a time.
        t.run_until_idle()
    ending.commit()
    t.run_until_idle()
    assert (row(app, undo_job(app, job)).state, shop.money) == ("succeeded", 0)


@pytest.mark.parametrize("through", ["order", "unique", "after"])
def test_flow_fails_if_running_a_child_job_would_deadlock(app: App, t: Harness, through: str):
    @app.task
    def work() -> None: ...

    keyed = {"order": work.options(order="key"), "unique": work.options(unique="key")}.get(through, work)

    @app.task(retry=1)
    def parent(flow: Flow) -> None:
        flow.run(work.call().after(waiter) if through == "after" else keyed.call())

    job = parent.enqueue()
    waiter = keyed.options(after=job, on_dep_failure="run").enqueue()
    t.run_until_idle()

    assert "would wait for this flow" in app.dead.get(job.id).error
    assert waiter.state == "succeeded"


def test_stored_deadlock_over_unique_keys_ends_at_the_next_try(app: App, t: Harness, bed: Bed):
    @app.task(unique="{own}", retry=1)
    def link(flow: Flow, own: str, other: str | None) -> None:
        if other is not None:
            flow.run(link.call(other, None))

    with app.transaction():
        jobs = [link.enqueue("a", "b"), link.enqueue("b", "c")]
        holder = link.options(delay="30d").enqueue("c", None)
    t.run_until_idle()
    # Let the second flow wait for the first, which the enqueue of its child would refuse.
    first, third = jobs[0].id, holder.id
    bed.rows(f"update relet.step set error = replace(error, '{third}', '{first}')")
    bed.rows("""update relet.job set args = replace(args, '"other":"c"', '"other":"a"')""")
    assert [job.state for job in jobs] == ["scheduled", "scheduled"]

    t.play("5m")

    (dead,) = app.dead.list()
    assert "would wait for this flow" in dead.error
    assert sorted(job.state for job in jobs) == ["dead", "succeeded"]
