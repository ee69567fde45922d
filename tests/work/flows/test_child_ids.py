"""A flow's child for one step has the same id in a restored store. A child that is new work has another."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any
from uuid import UUID, uuid4

import pytest

from relet import App, AsyncFlow, Context, Flow, Limit, Reject
from relet.job.job import NewJob, Options
from relet.operations import jobs as job_operations
from relet.operations.python import run_operation
from relet.runtime.clock import derived_id, time_of_id
from relet.testing import Harness
from tests.store.beds import Bed
from tests.support.units import DAY, SECOND
from tests.work.flows.conftest import BedHarness
from tests.work.flows.queries import row

LIMITED: dict[str, Any] = {"limits": [Limit("bank", concurrency=1)]}


class Billing:
    """A child task that records its customer and its key."""

    def __init__(self, app: App) -> None:
        self.runs: list[tuple[str, UUID]] = []
        self.on_run: Callable[[], None] = lambda: None

        @app.task(name="bill")
        def bill(ctx: Context, customer: str) -> None:
            self.runs.append((customer, UUID(ctx.idempotency_key)))
            self.on_run()

        self.bill = bill

    @property
    def keys(self) -> set[UUID]:
        return {key for _, key in self.runs}


@pytest.fixture
def billing(app: App) -> Billing:
    return Billing(app)


@pytest.fixture
def t(app: App, bed: Bed, billing: Billing, monkeypatch: pytest.MonkeyPatch) -> Iterator[Harness]:
    """A harness that derives the ids, as a real worker does."""
    monkeypatch.setattr(App, "_uses_override_store", False)
    with BedHarness(app, bed) as harness:
        yield harness


@pytest.mark.parametrize("job_id", [None, uuid4()], ids=["generated id", "chosen id"])
def test_restored_flow_gives_its_children_the_same_ids(
    app: App, t: Harness, bed: Bed, billing: Billing, job_id: UUID | None
):
    customers = ["bob", "cy"]

    @app.task(name="nested")
    def nested(flow: Flow) -> None:
        flow.run(billing.bill.call("nested"))

    @app.task(name="month")
    def month(flow: Flow, number: int) -> None:
        flow.run_all({name: billing.bill.call(f"{name} {number}") for name in flow.step(customers.copy)})
        flow.start(billing.bill.call(f"started {number}"))
        if number == 1:
            flow.again(2)
        flow.run(nested.call())

    job = app.enqueue_by_name("month", {"number": 1}, job_id=job_id)
    bed.save()
    t.run_until_idle()
    before, billing.runs = dict(billing.runs), []

    bed.restore()
    t.advance("3s")
    customers.insert(0, "ann")
    t.run_until_idle()

    assert len(set(before.values())) == 7
    assert before.items() < dict(billing.runs).items()
    assert {(key.version, time_of_id(key.bytes)) for key in billing.keys} == {(7, row(app, job).created_at)}


def test_child_ids_do_not_change_between_releases(app: App, t: Harness, billing: Billing):
    @app.task
    def order(flow: Flow) -> None:
        flow.run(billing.bill.call("ann"), name="pay", key=7)

    flow_id = order.enqueue().id.bytes
    t.run_until_idle()

    assert billing.keys == {UUID(bytes=derived_id(time_of_id(flow_id), flow_id.hex(), 1, "pay", "7", -1, 0))}


@pytest.mark.parametrize("is_deleted", [False, True])
def test_retry_from_a_step_is_new_work(app: App, t: Harness, billing: Billing, is_deleted: bool):
    @app.task
    def order(flow: Flow) -> None:
        flow.run(billing.bill.call("ann"), name="pay")
        raise Reject("the parcel is lost")

    job = order.enqueue()
    for _ in range(3):
        t.run_until_idle()
        if is_deleted:
            app.jobs.delete(billing.runs[-1][1])
        app.dead.retry_from(job.id, "pay")

    assert len(billing.keys) == 3


def test_child_that_fails_again_and_again_is_replaced_at_each_retry_from_its_step(
    app: App, t: Harness, billing: Billing
):
    def decline() -> None:
        raise Reject("declined")

    @app.task
    def order(flow: Flow) -> None:
        flow.run(billing.bill.call("ann"), name="pay")

    billing.on_run = decline
    job = order.enqueue()
    for _ in range(3):
        t.run_until_idle()
        app.dead.retry_from(job.id, "pay")

    assert len(billing.keys) == 3


def test_cancelled_child_is_replaced_when_its_flow_is_retried(app: App, t: Harness, billing: Billing):
    @app.task
    async def order(flow: AsyncFlow) -> None:
        await asyncio.gather(flow.run(billing.bill.options(delay="1h").call("ann")), flow.now())

    job = order.enqueue()
    for _ in range(2):
        t.run_until_idle()
        (child,) = app.jobs.list(task="bill", state="scheduled")
        app.job(child.id).cancel()
        t.run_until_idle()
        app.dead.retry(job.id)
    t.run_until_idle(skip_ahead=True)

    assert (job.state, len(billing.runs)) == ("succeeded", 1)


@pytest.mark.parametrize("options", [{}, LIMITED, LIMITED | {"unique": "{customer}"}, {"fair_by": "acme"}])
def test_children_start_in_the_order_of_the_calls(app: App, bed: Bed, monkeypatch: pytest.MonkeyPatch, options: Any):
    customers, started = list("qwertyuiop"), list[str]()

    @app.task(**options)
    def bill(customer: str) -> None:
        started.append(customer)

    @app.task
    def month(flow: Flow) -> None:
        flow.run_all({name: bill.call(name) for name in customers})

    monkeypatch.setattr(App, "_uses_override_store", False)
    with BedHarness(app, bed) as t:
        month.enqueue()
        t.run_until_idle()

    assert started == customers


def test_child_of_an_old_flow_is_kept_and_found_like_any_new_job(app: App, t: Harness, billing: Billing):
    @app.task
    def subscription(flow: Flow) -> None:
        flow.sleep("30d")
        flow.run(billing.bill.call("ann"))

    def bills_after_pruning() -> int:
        with app._shared_store.use() as store:
            for _ in range(5):
                store.prune(7 * DAY, 90 * DAY, 100)
        return len(app.jobs.list(task="bill", since="20d"))

    subscription.enqueue()
    t.run_until_idle(skip_ahead=True)
    t.advance("6d")
    assert bills_after_pruning() == 1

    t.advance("5d")
    assert bills_after_pruning() == 0


@pytest.mark.parametrize("starts", [1, 2])
def test_earlier_call_from_an_outbox_does_not_overwrite_a_job_that_an_old_flow_has_started(
    app: App, t: Harness, starts: int
):
    @app.task(name="index", unique="all", debounce="1h")
    def index(version: str) -> None: ...

    @app.task
    def edit(flow: Flow) -> None:
        flow.sleep("1d")
        for number in range(starts):
            flow.start(index.call("new"), key=number)

    edit.enqueue()
    t.run_until_idle()
    t.advance("1d")
    t.run_until_idle()
    options = Options(unique="all", outbox_at=t.clock.now() - SECOND)
    with app._shared_store.use() as store:
        store.enqueue(
            [NewJob(app.ids.job(), "index", args='{"version":"old"}', options=options, on_conflict="debounce")]
        )

    assert len(t.enqueued(index)) == len(t.enqueued(index, version="new")) == 1


def test_search_by_time_finds_the_recent_child_of_an_old_flow(
    app: App, t: Harness, billing: Billing, monkeypatch: pytest.MonkeyPatch
):
    @app.task(name="renew")
    def renew(flow: Flow) -> None:
        flow.sleep("40d")
        flow.run(billing.bill.call("needle"))

    renew.enqueue()
    t.run_until_idle()
    t.advance("1d")
    for _ in range(3):
        billing.bill.enqueue("hay")
    t.run_until_idle(skip_ahead=True)
    monkeypatch.setattr(job_operations, "SEARCH_WINDOW", 2)
    page = run_operation(app, job_operations.search, "", text="needle", since="1h")
    assert [job.args for job in page.jobs] == [{"customer": "needle"}]
