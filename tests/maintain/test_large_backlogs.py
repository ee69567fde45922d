"""A maintenance task with more than one batch of work continues soon, instead of after its usual interval."""

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from relet import App, Flow, Limit
from relet.clock import Ids
from relet.maintain import admin, dependencies, flows, promote, prune, schedules
from relet.maintain.protocol import BATCH_PAUSE_US, MaintenanceTask
from relet.maintain.prune import Prune, PruneAccessRecords
from relet.runtime.clock import derived_id
from relet.testing import Harness
from tests.maintain.rig import Rig
from tests.operations.shop import charges, make_shop, states
from tests.store.helpers import new, put, put_new
from tests.support.units import DAY, HOUR, MINUTE
from tests.work.flows.conftest import BedHarness

pytestmark = pytest.mark.usefixtures("t")


@pytest.fixture(autouse=True)
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (admin, dependencies, flows, promote, prune, schedules):
        monkeypatch.setattr(module, "BATCH", 2)
    for module in (dependencies, flows, promote):
        monkeypatch.setattr(module, "MAX_BATCHES", 2)


@pytest.fixture
def app() -> App:
    return make_shop("sqlite:///:memory:")


@pytest.fixture
def t(app: App, rig: Rig) -> Iterator[Harness]:
    with BedHarness(app, rig.bed) as harness:
        yield harness


def catch_up(rig: Rig, task: MaintenanceTask) -> None:
    """Run the task until it returns to its usual interval."""
    assert any(task.run(rig.store) is None for _ in range(20)), f"{task.name} never finishes"


def test_all_expired_jobs_are_pruned(app: App, t: Harness, rig: Rig):
    charges(app, "old", 7)
    t.run_until_idle()
    t.advance("2h")
    charges(app, "recent")
    t.run_until_idle()
    catch_up(rig, Prune(HOUR, HOUR))
    assert (states(app, "old"), states(app, "recent")) == ([], ["succeeded"])


def test_unused_limit_keys_are_pruned_although_no_job_has_expired(app: App, t: Harness, rig: Rig):
    @app.task(name="call", limits=[Limit("api", per="{customer}", rate="5/s")])
    def call(customer: int) -> None: ...

    for customer in range(7):
        call.enqueue(customer)
    t.run_until_idle()
    t.advance("2h")
    assert rig.count("gate") == 7
    catch_up(rig, Prune(DAY, DAY))
    assert (rig.count("gate"), rig.count("job")) == (0, 7)


@pytest.mark.parametrize(("task", "kept"), [("charge", 0), ("unknown", 5)])
def test_delayed_job_keeps_events_only_if_it_may_be_a_flow(app: App, t: Harness, rig: Rig, task: str, kept: int):
    put_new(rig.store, task, run_at=t.clock.now() + 365 * DAY)
    for n in range(5):
        app.emit(f"paid:{n}")
    t.advance("2d")
    catch_up(rig, flows.SweepFlows(DAY, ["charge"]))
    assert rig.count("event") == kept


def test_event_cleanup_lets_other_tasks_run_while_it_reads_many_delayed_jobs(app: App, t: Harness, rig: Rig):
    for n in range(12):
        put(rig.store, replace(new("charge", delay_us=365 * DAY), id=derived_id(t.clock.now() + n * MINUTE)))
    app.emit("paid")
    t.advance("2d")
    sweep = flows.SweepFlows(DAY, ["charge"])
    assert [(sweep.run(rig.store), rig.count("event")) for _ in range(3)] == [(BATCH_PAUSE_US, 1)] * 3
    catch_up(rig, sweep)
    assert rig.count("event") == 0


def test_only_the_first_batch_of_a_pass_searches_the_runs_of_schedules(t: Harness, rig: Rig):
    rig.bed.rows("insert into relet.firing (schedule, due_at, cause, fired_at) values ('report', 1, 'skipped', 1)")
    rig.store.prune(DAY, DAY, 2, after=derived_id(t.clock.now()))
    assert rig.count("firing") == 1
    rig.store.prune(DAY, DAY, 2)
    assert rig.count("firing") == 0


def test_all_expired_audit_entries_are_pruned(app: App, t: Harness, rig: Rig):
    for name in "abcde":
        app.queues[name].pause()
    t.advance("2d")
    app.queues["a"].resume()
    assert len(app.audit()) == 6
    catch_up(rig, PruneAccessRecords(DAY))
    assert [entry.act for entry in app.audit()] == ["queues.resume"]


def test_all_jobs_of_a_customer_become_ready_when_the_pause_expires(app: App, t: Harness, rig: Rig):
    charges(app, "acme", 5)
    charges(app, "globex")
    app.customers.hold("acme", until="1h")
    app.customers.hold("globex")
    t.clock.advance(2 * HOUR)
    catch_up(rig, admin.WakeHeldJobs())
    rig.store.promote(100)
    assert (states(app, "acme"), states(app, "globex")) == (["ready"] * 5, ["scheduled"])


def test_all_due_schedules_fire_once(app: App, t: Harness, rig: Rig):
    for n in range(5):
        app.schedules.upsert_by_name(f"report-{n}", "charge", {"customer": "acme", "n": n}, every="1h")
    t.clock.advance(HOUR)
    schedules.FireSchedules(Ids(t.clock), rig.work, rig.emit).run(rig.store)
    assert sorted(job.args["n"] for job in app.jobs.list()) == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("keep_us", [MINUTE, DAY])
def test_dead_jobs_that_are_not_flows_do_not_block_event_cleanup(app: App, t: Harness, rig: Rig, keep_us: int):
    charges(app, "acme", 5, "declined")
    t.run_until_idle()
    sweep = flows.SweepFlows(keep_us, ["charge"])
    for period in range(2):
        for n in range(5):
            app.emit(f"old:{period}:{n}")
        t.clock.advance(10 * keep_us)
        app.emit(f"recent:{period}")
        catch_up(rig, sweep)
        assert rig.count("event") == 1


def test_cleanup_keeps_old_events_that_a_failed_flow_may_still_need(app: App, t: Harness, rig: Rig):
    bugs = ["typo"]

    @app.task(name="order", retry=1)
    def order(flow: Flow) -> None:
        assert not bugs
        flow.wait_for("approved")

    job = order.enqueue()
    t.run_until_idle()
    app.emit("approved")
    t.advance("10d")
    catch_up(rig, flows.SweepFlows(DAY, ["charge"]))
    bugs.clear()
    app.dead.retry(job.id)
    t.run_until_idle()
    assert job.info().state == "succeeded"
