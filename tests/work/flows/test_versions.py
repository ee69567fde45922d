"""Test that a flow keeps the version of the code that began it, and that older code leaves it alone."""

import asyncio

import pytest

from relet import App, AsyncFlow, Cancel, Flow, Reject, Snooze
from relet.errors import DefinitionError
from relet.testing import Harness
from tests.support.flow_check import check_flows
from tests.support.units import SECOND
from tests.work.flows.conftest import one_engine
from tests.work.flows.test_newer_code import deploy

LEASE_US = 90 * SECOND


class Shop:
    """Deploys versions of a flow. Each version has its own payment step."""

    def __init__(self, app: App, t: Harness) -> None:
        self.app = app
        self.t = t
        self.payments = []
        self.refunds = []

        @app.task(name="charge")
        def charge() -> str:
            return "receipt"

        @app.task(name="refund")
        def refund(receipt: str) -> None:
            self.refunds.append(receipt)

        self.charge = charge
        self.refund = refund

    def deploy(self, version, body=None, **options):
        def order(flow: Flow) -> int:
            provider = min(version, flow.version)
            flow.step(lambda: self.payments.append(provider), name=f"pay{provider}")
            flow.wait_for("packed")
            return flow.version

        task = deploy(self.app, "order", body or order, version=version, **options)
        self.t._worker.close()
        self.t._store.reclaim(self.t._worker.session_id, "it was replaced")
        self.t._worker = self.t._new_worker(LEASE_US)
        return task

    def begin(self, version, body=None, **options):
        job = self.deploy(version, body, **options).enqueue()
        self.t.run_until_idle()
        return job

    def finish(self, job):
        self.app.emit("packed")
        self.t.run_until_idle(skip_ahead=True)
        return job.result(0)


@pytest.fixture
def shop(app, t):
    return Shop(app, t)


@pytest.mark.parametrize(("first", "later"), [(1, 2), (2, 2), (2, 5)])
def test_flow_keeps_version_that_began_it(shop, first, later):
    job = shop.begin(first)
    shop.deploy(later)
    assert shop.finish(job) == first
    assert shop.payments == [first]


@pytest.mark.parametrize(("sender", "worker"), [(1, 2), (2, 1)])
def test_version_comes_from_worker_and_not_from_sender(shop, sender, worker):
    job = shop.deploy(sender).enqueue()
    shop.deploy(worker)
    assert shop.finish(job) == worker


def test_async_flow_and_its_scopes_have_the_version(shop):
    async def order(flow: AsyncFlow) -> list[int]:
        await flow.wait_for("packed")
        return [flow.version, flow.under("box").version]

    job = shop.begin(2, order)
    shop.deploy(3, order)
    assert shop.finish(job) == [2, 2]


@pytest.mark.parametrize("first", [1, 2])
def test_first_step_that_left_no_record_is_not_replaced(shop, first):
    """The worker dies between the payment and its record, so only a repeat of the same step has the same key."""
    order = shop.deploy(first)
    job = order.enqueue()
    shop.t.crash(order, at=f"pay{first}")
    with shop.t._store._db.write() as tx:  # The row that shows a running step is written on a best-effort basis.
        tx.many("erase_steps", [{"job_id": job.id.bytes}])
    shop.deploy(first + 1)
    assert shop.finish(job) == first
    assert shop.payments == [first, first]


def test_first_step_that_left_no_record_is_not_replaced_after_a_second_crash(shop):
    order = shop.deploy(1)
    job = order.enqueue()
    shop.t.crash(order, at="pay1")
    with shop.t._store._db.write() as tx:
        tx.many("erase_steps", [{"job_id": job.id.bytes}])
    shop.t.crash(shop.deploy(2), at="claim")
    assert shop.finish(job) == 1
    assert shop.payments == [1, 1]


def test_worker_that_dies_before_the_flow_begins_leaves_the_current_version(shop):
    order = shop.deploy(2)
    job = order.enqueue()
    shop.t.crash(order, at="claim")
    assert shop.finish(job) == 2


def forget_workers(bed):
    bed.rows("delete from relet.session where ended_at is not null")


def store_as_earlier_release(bed):
    bed.rows("update relet.attempt set flow_version = null")


@pytest.mark.parametrize("later", [2, 3])
@pytest.mark.parametrize("meanwhile", [forget_workers, store_as_earlier_release])
def test_kill_after_the_claim_does_not_bring_back_version_1(app, bed, shop, meanwhile, later):
    order = shop.deploy(2)
    job = order.enqueue()
    shop.t.crash(order, at="claim")
    shop.deploy(later)
    meanwhile(bed)
    assert check_flows(app) == []
    assert shop.finish(job) == later


@pytest.mark.parametrize("first", [1, 2])
@pytest.mark.parametrize("where", ["flow", "hook"])
@pytest.mark.parametrize("by_earlier_release", [False, True])
def test_flow_that_failed_before_its_first_step_gets_current_version(app, bed, shop, first, where, by_earlier_release):
    errors = [Reject("no tenant")] if where == "hook" else []

    @app.around_run
    def hook():
        if errors:
            raise errors.pop()
        yield

    def broken(flow: Flow) -> int:
        raise KeyError("CHF")

    job = shop.begin(first, broken)
    shop.deploy(3)
    forget_workers(bed)
    if by_earlier_release:
        store_as_earlier_release(bed)
    job.retry()
    assert shop.finish(job) == 3


def test_flow_that_snoozed_before_its_first_step_gets_current_version(shop):
    def early(flow: Flow) -> int:
        raise Snooze("1h")

    job = shop.begin(1, early)
    shop.deploy(2)
    assert shop.finish(job) == 2


def test_flow_that_raised_beside_an_unrecorded_step_keeps_its_version(app, bed, shop):
    async def broken(flow: AsyncFlow) -> int:
        paying = asyncio.Event()

        async def pay1() -> None:
            paying.set()
            await asyncio.Event().wait()

        async def fail() -> None:
            await paying.wait()
            raise KeyError("CHF")

        async with asyncio.TaskGroup() as group:
            group.create_task(flow.step(pay1))
            group.create_task(fail())

    job = shop.begin(1, broken)
    bed.rows("delete from relet.step")  # A real worker shows a step only once it has run for a while.
    bed.rows("delete from relet.flow")
    shop.deploy(2)
    assert [flow.version for flow in check_flows(app)] == [1]
    job.retry()
    assert shop.finish(job) == 1


@pytest.mark.parametrize("state", ["ready", "scheduled", "running"])
def test_check_counts_flow_that_version_1_may_have_begun_without_a_record(app, t, shop, state):
    order = shop.deploy(1)
    job = order.enqueue()
    if state == "running":
        t._claim_next(t._new_worker(LEASE_US), order)
    else:
        t.crash(order, at="claim")
    if state == "scheduled":
        t._store.snooze(job.id.bytes, t._store.now() + LEASE_US)
    order.enqueue()
    shop.deploy(2)
    assert job.state == state
    assert [(flow.id, flow.version, flow.ok) for flow in check_flows(app)] == [(str(job.id), 1, True)]


def test_retry_from_the_first_step_keeps_the_version(app, bed, shop):
    def broken(flow: Flow) -> int:
        flow.step(list, name="pay1")
        raise KeyError("CHF")

    job = shop.begin(1, broken)
    store_as_earlier_release(bed)
    shop.deploy(2)
    app.dead.retry_from(job.id, "pay1")
    assert shop.finish(job) == 1


def test_older_code_leaves_flow_waiting_without_limit_or_attempts(app, t, shop):
    job = shop.begin(2)
    claims = t._store.insights.job(job.id.bytes).epoch
    shop.deploy(1)
    app.emit("packed")
    t.run_until_idle()
    t.advance("30d")
    assert t.run_until_idle() == 0
    assert (job.state, job.info().needs, t._store.insights.job(job.id.bytes).epoch) == ("ready", [], claims)
    assert "Deploy a worker with version 2 or later" in " ".join(map(str, app.why(job.id)))
    (problem,) = (problem for problem in app.status().problems if problem.kind == "no_capable_worker")
    assert problem.severity == "critical"
    assert "has version 2 or later of this flow" in problem.what
    shop.deploy(3)
    assert shop.finish(job) == 2
    assert shop.payments == [2]


def test_undo_of_newer_flow_waits_for_code_that_has_its_undo_tasks(app, t, shop):
    def order(flow: Flow) -> None:
        flow.step(shop.charge.call(), undo=shop.refund)
        flow.wait_for("packed")

    job = shop.begin(2, order)
    shop.deploy(1)
    job.cancel()
    assert t.run_until_idle() == 0
    shop.deploy(2, order)
    t.run_until_idle()
    assert shop.refunds == ["receipt"]


def test_status_warns_of_sleeping_flows_after_a_rollback(app, shop):
    def warnings():
        return [(one.severity, one.what) for one in app.status().problems if one.kind == "newer_code_needed"]

    for version in (1, 2, 3):
        shop.begin(version)
    assert warnings() == []
    shop.deploy(1)
    assert warnings() == [
        ("warning", "2 waiting flows of order will not continue, because the workers have older code")
    ]


def test_check_counts_flow_whose_undo_is_unfinished(app, t, shop):
    @app.task(name="refund_later")
    def refund_later(receipt: str) -> None:
        raise Reject("the provider is down")

    def order(flow: Flow) -> None:
        flow.step(shop.charge.call(), key=1, undo=refund_later)
        flow.step(shop.charge.call(), key=2, undo=shop.refund)
        raise Cancel

    job = shop.begin(1, order)
    shop.deploy(2)
    assert [(flow.id, flow.version, flow.ok) for flow in check_flows(app, "order")] == [(str(job.id), 1, True)]
    del app.tasks["refund"], app.tasks["refund_later"]
    assert [flow.unknown_tasks for flow in check_flows(app)] == [("refund_later",)]
    app.dead.resolve(app.flows.show(job.id).flow.undo_id)
    assert check_flows(app) == []


@pytest.mark.parametrize("first", [1, 2])
def test_again_adopts_current_version(app, t, shop, first):
    seen = []

    def ticker(flow: Flow) -> None:
        flow.step(lambda: seen.append(flow.version), name="note")
        flow.sleep("1h")
        flow.again()

    job = shop.begin(first, ticker)
    shop.deploy(3, ticker)
    t.play("150m")
    assert seen == [first, 3, 3]
    assert app.flows.show(job.id).flow.version == 3


def test_dead_flow_that_was_not_undone_keeps_its_version(shop):
    def broken(flow: Flow) -> int:
        flow.step(lambda: shop.payments.append(2), name="pay2")
        raise KeyError("a bug")

    job = shop.begin(2, broken)
    shop.deploy(3)
    job.retry()
    assert shop.finish(job) == 2
    assert shop.payments == [2]


def test_copy_of_newer_flow_runs_on_older_code(app, t, shop):
    def cancelled(flow: Flow) -> int:
        raise Cancel

    job = shop.begin(2, cancelled)
    shop.deploy(1)
    assert shop.finish(app.jobs.again(job.id)) == 1


def test_check_refuses_rollback_and_reports_versions(app, shop):
    shop.begin(1)
    shop.begin(2)
    assert [(flow.version, flow.ok) for flow in check_flows(app)] == [(2, True), (1, True)]
    shop.deploy(1)
    assert [(flow.version, flow.ok, flow.is_newer) for flow in check_flows(app)] == [(2, False, True), (1, True, False)]


@one_engine
def test_crashes_never_change_the_version(t, shop):
    order = shop.deploy(2)
    t.crash_everywhere(order, events={"packed": True})
    assert set(shop.payments) == {2}


@one_engine
def test_workers_do_not_show_versions_among_their_offers(app, shop):
    shop.deploy(3)
    assert {worker.offers for worker in app.workers.list()} == {()}


def test_routine_can_be_a_flow_with_a_version(app):
    @app.routine(every="1h", version=2)
    def close_books(flow: Flow) -> int:
        return flow.version

    with Harness(app) as t:
        t.play("1m")
        assert t.assert_enqueued(close_books).result(0) == 2


@pytest.mark.parametrize("version", [0, -1, 20270101, "2", 2.0, True, None])
def test_invalid_version_is_refused(app, version):
    def order(flow: Flow) -> None: ...

    with pytest.raises(DefinitionError, match="whole number from 1 to 1,000"):
        app.task(version=version)(order)


def test_version_of_plain_task_is_refused(app):
    with pytest.raises(DefinitionError, match="applies only to flows"):
        app.task(name="plain", version=2)(lambda: None)
