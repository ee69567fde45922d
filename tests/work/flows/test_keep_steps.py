"""Cancel flows with `keep_steps`, which ends them and their child jobs without undoing any of them."""

from concurrent.futures import ThreadPoolExecutor
from uuid import UUID

import psycopg
import pytest

from relet import App, Flow
from relet.operations.cancels import MAX_FAMILY_JOBS
from relet.testing import Harness
from tests.store.beds import Bed
from tests.support.waiting import until
from tests.work.flows.conftest import BedHarness, one_engine
from tests.work.flows.test_locks import WAITS


class Shop:
    """Declares `checkout`, whose child flow `fulfil` has the child job `ship`. Both flows charge first."""

    def __init__(self, app: App) -> None:
        self.app = app
        self.effects: list[str] = []

        @app.task(name="charge")
        def charge(order: int) -> int:
            return order

        @app.task(name="refund")
        def refund(order: int) -> None:
            self.effects.append(f"refunded {order}")

        @app.task(name="ship")
        def ship(order: int) -> int:
            self.effects.append(f"shipped {order}")
            return order

        @app.task(name="fulfil")
        def fulfil(flow: Flow, order: int) -> None:
            flow.step(charge.call(order), undo=refund)
            flow.run(ship.options(delay="1d").call(order))

        @app.task(name="checkout")
        def checkout(flow: Flow, order: int) -> None:
            flow.step(charge.call(order), undo=refund)
            flow.run(fulfil.call(order))

        self.charge, self.refund, self.ship, self.fulfil, self.checkout = charge, refund, ship, fulfil, checkout

    def states(self) -> dict[str, str]:
        return {job.task: job.state for job in self.app.jobs.walk()}


@pytest.fixture
def shop(app: App) -> Shop:
    return Shop(app)


@pytest.mark.parametrize("task", ["ship", "fulfil", "checkout"])
def test_any_member_ends_the_whole_flow_without_a_refund(app: App, shop: Shop, t: Harness, task: str):
    shop.checkout.enqueue(1)
    control = shop.checkout.enqueue(2)
    t.run_until_idle()
    selection = {"task": task, "args": {"order": 1}, "keep_steps": True}

    assert app.jobs.cancel(**selection, dry_run=True) == 3
    assert app.jobs.cancel(**selection) == 3
    assert (app.jobs.counts()["cancelled"], control.state) == (3, "scheduled")

    assert app.jobs.cancel(task=task, args={"order": 2}, undo_steps=True) == 1
    t.run_until_idle(skip_ahead=True)
    assert shop.effects == ["refunded 2"] * 2


def test_started_jobs_go_on_and_the_keys_are_freed(app: App, shop: Shop, t: Harness):
    @app.task(order="account", unique="order-{order}")
    def subscribe(flow: Flow, order: int) -> None:
        flow.step(shop.charge.call(order), undo=shop.refund)
        flow.start(shop.ship.options(delay="1d").call(order))
        flow.sleep("2d")

    first, second = subscribe.enqueue(1), subscribe.enqueue(2)
    t.run_until_idle()
    assert app.jobs.cancel(first, keep_steps=True) == 1
    assert subscribe.enqueue(1).created

    t.run_until_idle(skip_ahead=True)
    assert (second.state, shop.effects) == ("succeeded", ["shipped 1", "shipped 2", "shipped 1"])


def test_undo_that_is_already_due_still_runs_with_its_child_jobs(app: App, shop: Shop, t: Harness):
    @app.task(queue="bank")
    def pay_back(order: int) -> None:
        shop.effects.append("paid back")

    @app.task
    def sell(flow: Flow) -> None:
        flow.step(shop.charge.call(1), undo=pay_back)
        flow.sleep("1d")

    app.queues["bank"].pause()
    begun, due = sell.enqueue(), sell.enqueue()
    t.run_until_idle()
    begun.cancel()
    t.run_until_idle()
    due.cancel()

    assert app.jobs.cancel(all=True, keep_steps=True) == 0
    app.queues["bank"].resume()
    t.run_until_idle(skip_ahead=True)
    assert shop.effects == ["paid back"] * 2


def test_dead_child_flow_loses_its_jobs_and_can_still_be_undone_on_request(app: App, shop: Shop, t: Harness):
    @app.task
    def parent(flow: Flow) -> None:
        flow.run_all(
            {"late": shop.fulfil.options(deadline="1h").call(1), "other": shop.ship.options(delay="1d").call(2)}
        )

    job = parent.enqueue()
    t.play("2h")
    (dead,) = app.jobs.list(state="dead")
    assert app.bulk.preview("cancel", task=parent, undo_steps=True).flows_to_undo == 2

    assert app.jobs.cancel(job, keep_steps=True) == 3
    t.run_until_idle(skip_ahead=True)
    assert shop.effects == []

    app.dead.undo(dead.id)
    t.run_until_idle()
    assert shop.effects == ["refunded 1"]


@pytest.mark.slow
@pytest.mark.parametrize("by_id", [False, True])
def test_counts_cover_each_job_once_across_pages(app: App, shop: Shop, t: Harness, by_id: bool):
    size = MAX_FAMILY_JOBS + 1

    @app.task
    def wholesale(flow: Flow) -> None:
        flow.step(shop.charge.call(0), undo=shop.refund)
        flow.run_all({str(n): shop.ship.options(delay="1d").call(n) for n in range(size)})

    wholesale.enqueue()
    shop.checkout.enqueue(1)
    t.run_until_idle()
    selection = {"which": [job.id for job in app.jobs.walk(task="ship")]} if by_id else {"all": True}

    assert app.bulk.preview("cancel", pending=True, undo_steps=True).flows_to_undo == 3
    assert app.jobs.cancel(**selection, keep_steps=True, dry_run=True) == size + 4
    assert app.jobs.cancel(**selection, keep_steps=True) == size + 4
    assert app.jobs.counts()["cancelled"] == size + 4


# ── A flow that is running when it is cancelled ──


@pytest.mark.parametrize("has_charged", [False, True])
@pytest.mark.parametrize("then", ["child", "child flow", "step", "sleep", "again"])
def test_running_flow_begins_nothing_and_gets_no_undo_job(app: App, shop: Shop, bed: Bed, then: str, has_charged: bool):
    @app.task(name="racing")
    def racing(flow: Flow) -> None:
        if has_charged:
            flow.step(shop.charge.call(1), undo=shop.refund)
        assert app.jobs.cancel(flow.job_id, keep_steps=True) == 1
        match then:
            case "child":
                flow.run(shop.ship.call(1), undo=shop.refund)
            case "child flow":
                flow.run(shop.fulfil.call(1))
            case "step":
                flow.step(shop.ship.call(1), undo=shop.refund)
            case "sleep":
                flow.sleep("1h")
            case _:
                flow.again()

    with BedHarness(app, bed) as t:  # Like a real worker, it must know the task when it starts.
        racing.enqueue()
        t.run_until_idle(skip_ahead=True)
        states = shop.states()

    assert shop.effects == []
    assert set(states.values()) == {"cancelled"}
    assert "racing.undo" not in states


@one_engine
def test_running_job_without_steps_does_not_become_a_flow(app: App, t: Harness):
    @app.task
    def plain() -> None:
        app.jobs.cancel(all=True, keep_steps=True)

    plain.enqueue()
    assert t.run_until_idle() == 1
    assert app.flows.list(finished=True) == []


@pytest.mark.parametrize("bed", ["postgres"], indirect=True)
def test_child_that_commits_while_the_cancel_waits_for_its_flow_is_included(app: App, shop: Shop, t: Harness, bed: Bed):
    job = shop.fulfil.enqueue(1)
    t.run_until_idle()
    ((child_id,),) = bed.rows("select child_id from relet.step where child_id is not null")
    bed.rows("update relet.step set child_id = null")

    with ThreadPoolExecutor(1) as pool, psycopg.connect(bed.url) as worker:
        worker.execute("select from relet.scheduled where job_id = %s for update", [job.id])
        worker.execute("update relet.step set child_id = %s where name = 'ship'", [UUID(bytes=child_id)])
        states = pool.submit(bed.open().cancel_keeping_steps, [job.id.bytes], "", "ann", 0)
        until(lambda: bed.rows(WAITS))
        worker.commit()
        assert len(states.result()) == 2
    assert shop.states() == {"fulfil": "cancelled", "ship": "cancelled"}
