"""A retry, a backfill or a deleted schedule repeats no work that is settled."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from relet import App, AsyncFlow, Flow, JobFailed, Reject, StepFailed
from relet.errors import Refused
from tests.support.actions import start_running


@pytest.fixture
def app():
    return App("sqlite:///:memory:")


class Shop:
    def __init__(self, app):
        self.done = []
        self.broken = {"ship"}

        def effect(name):
            def run(_result: None = None) -> None:
                if name in self.broken:
                    raise OSError(name)
                self.done.append(name)

            run.__name__ = name
            return app.task(name=name, retry=1)(run)

        self.charge, self.refund, self.ship, self.pack = map(effect, ("charge", "refund", "ship", "pack"))

        @app.task(name="order")
        def order(flow: Flow) -> None:
            flow.step(self.charge.call(), undo=self.refund)
            flow.step(self.ship.call())

        self.order = order


@pytest.fixture
def shop(app):
    return Shop(app)


def fail(t, shop, task):
    """Run a flow until it is dead, and mend the cause."""
    job = task.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert job.state == "dead"
    shop.broken.clear()
    return job


def retry_by_every_filter(app):
    return app.dead.retry_all() + app.jobs.retry_all(state="dead") + app.bulk.start("retry", state="dead").done


def test_undone_flow_is_not_retried_but_can_be_copied(app, shop, t):
    job = fail(t, shop, shop.order)
    for retry in (job.retry, lambda: app.dead.retry_from(job.id, "ship")):
        with pytest.raises(Refused, match=f"it was undone.*relet jobs again {job.id}"):
            retry()
    assert app.dead.retry_all(dry_run=True) == retry_by_every_filter(app) == 0
    assert f"relet jobs again {job.id}" in app.why(job.id)[0]
    t.run_until_idle()
    assert shop.done == ["charge", "refund"]

    app.jobs.again(job.id)
    t.run_until_idle()
    assert shop.done == ["charge", "refund", "charge", "ship"]


def test_retry_of_a_parent_does_not_restart_its_undone_child(app, shop, t):
    @app.task(name="basket")
    def basket(flow: Flow) -> None:
        flow.run(shop.order.call())

    job = fail(t, shop, basket)
    with pytest.raises(Refused, match=f"relet dead retry {job.id} --from order.*it was undone"):
        job.retry()
    assert retry_by_every_filter(app) == 0
    assert shop.done == ["charge", "refund"]

    app.dead.retry_from(job.id, "order")
    t.run_until_idle()
    assert (job.state, shop.done[2:]) == ("succeeded", ["charge", "ship"])


def refunding_flow(shop, how):
    def inline(flow: Flow) -> None:
        flow.step(shop.charge.call())
        try:
            flow.step(shop.ship.call())
        except StepFailed:
            flow.step(shop.refund.call())
            raise

    def with_children(flow: Flow) -> None:
        flow.run(shop.charge.call())
        try:
            flow.run(shop.ship.call())
        except JobFailed:
            flow.run(shop.refund.call())
            raise

    async def awaited(flow: AsyncFlow) -> None:
        await flow.step(shop.charge.call())
        try:
            await flow.step(shop.ship.call())
        except StepFailed:
            await flow.step(shop.refund.call())
            raise

    return {"inline": inline, "with children": with_children, "awaited": awaited}[how]


@pytest.mark.parametrize("how", ["inline", "with children", "awaited"])
@pytest.mark.parametrize(("step", "repeated"), [("charge", ["charge", "ship"]), ("refund", ["ship"])])
def test_flow_that_ran_a_step_after_its_failure_needs_a_step_to_retry_from(app, shop, t, how, step, repeated):
    job = fail(t, shop, app.task(name="sale")(refunding_flow(shop, how)))
    with pytest.raises(Refused, match=f"ran refund after ship had failed.*relet dead retry {job.id} --from refund"):
        job.retry()
    assert app.dead.retry_all(task="sale") == app.bulk.start("retry", task="sale").done == 0
    assert "--from refund" in app.why(job.id)[0]

    app.dead.retry_from(job.id, step)
    t.run_until_idle()
    assert (job.state, shop.done) == ("succeeded", ["charge", "refund", *repeated])


@pytest.mark.parametrize("how", ["run_all", "gather"])
def test_jobs_beside_the_failed_one_do_not_count_as_later_steps(app, shop, t, how):
    def run_all(flow: Flow) -> None:
        flow.run_all({"a": shop.ship.call(), "b": shop.pack.call()})

    async def gather(flow: AsyncFlow) -> None:
        await asyncio.gather(flow.run(shop.ship.call()), flow.run(shop.pack.options(delay="1h").call()))

    job = fail(t, shop, app.task(name="sale")(run_all if how == "run_all" else gather))
    job.retry()
    t.run_until_idle(skip_ahead=True)
    assert (job.state, sorted(shop.done)) == ("succeeded", ["pack", "ship"])


def declare_sync(app, saved, down, **options):
    @app.task(name="sync", unique="record:{record}", retry=1, **options)
    def sync(record: int, name: str) -> None:
        if down:
            raise Reject("down")
        saved[record] = name

    return sync


@pytest.mark.parametrize("options", [{"rerun": True}, {"debounce": "2s"}], ids=["rerun", "debounce"])
@pytest.mark.parametrize("way", ["dead", "jobs", "bulk"])
def test_retry_by_filter_skips_superseded_dead_letters(app, t, options, way):
    saved, down = {}, [True]
    sync = declare_sync(app, saved, down, **options)
    for record, name in ((1, "old"), (2, "old"), (2, "new"), (3, "only"), (4, "kept")):
        sync.enqueue(record, name)
        t.play("1m")
    down.clear()
    sync.enqueue(1, "new")
    sync.enqueue(4, "cancelled").cancel()
    t.play("1m")

    retry = {
        "dead": app.dead.retry_all,
        "jobs": app.jobs.retry_all,
        "bulk": lambda task: app.bulk.start("retry", task=task).done,
    }
    assert retry[way](task=sync) == 3
    t.play("1m")
    assert saved == {1: "new", 2: "new", 3: "only", 4: "kept"}


def test_retry_by_filter_skips_a_dead_letter_whose_successor_may_be_forgotten(app, t, caplog):
    saved, down = {}, [True]
    job = declare_sync(app, saved, down, rerun=True).enqueue(1, "old")
    t.run_until_idle()
    down.clear()
    t.advance("8d")
    assert app.dead.retry_all() == 0
    assert "may have finished, and been deleted since" in caplog.text
    job.retry()
    t.run_until_idle()
    assert saved == {1: "old"}


def test_plain_unique_job_is_not_superseded(app, t):
    saved, down = {}, [True]
    sync = declare_sync(app, saved, down)
    sync.enqueue(1, "first")
    t.run_until_idle()
    down.clear()
    sync.enqueue(1, "second")
    t.run_until_idle()
    assert app.dead.retry_all() == 1


def test_backfill_refuses_a_period_whose_runs_are_forgotten(app, shop, t, bed):
    def now():
        return datetime.fromtimestamp(t.clock.now() / 1e6, UTC)

    began = now()
    schedule = app.schedules.upsert("daily", shop.charge.call(), cron="0 6 * * *")
    assert len(schedule.backfill(began - timedelta(30), began - timedelta(28), dry_run=True).due_times) == 2
    t.play("2d")
    schedule.pause()
    t.advance("10d")
    bed.open().prune(7 * 86_400 * 10**6, 10**15, 100)
    assert (len(shop.done), schedule.history()) == (2, [])

    for dry_run in (True, False):
        with pytest.raises(Refused, match=r"no longer remembers its runs.*--force"):
            schedule.backfill(began, now(), dry_run=dry_run)
    assert len(schedule.backfill(now() - timedelta(3), now()).jobs) == 3
    assert len(schedule.backfill(began, began + timedelta(2), force=True).jobs) == 2


def test_deleting_a_schedule_cancels_the_runs_that_have_not_begun_or_wait_for_a_retry(app, t):
    @app.task(name="report", retry=3)
    def report(fails: bool = False) -> None:
        assert not fails

    @app.task(name="export")
    def export(flow: Flow) -> None:
        flow.step(list)
        flow.sleep("1h")

    def trigger(name, call):
        return app.job(app.schedules.upsert(name, call, every="1d").trigger())

    runs = {"retrying": trigger("retrying", report.call(fails=True)), "flow": trigger("flow", export.call())}
    t.run_until_idle()
    runs["running"] = trigger("running", report.call())
    start_running(t, "report")
    runs["queued"] = trigger("queued", report.call())
    other = report.enqueue()

    for name in runs:
        app.schedules[name].delete()
    states = {name: run.state for name, run in runs.items()}
    assert states == {"retrying": "cancelled", "flow": "scheduled", "running": "running", "queued": "cancelled"}
    assert (other.state, runs["running"].info().cancel_asked) == ("ready", None)


@pytest.mark.parametrize("depth", [1, 2])
@pytest.mark.parametrize("settled_by", ["refund", "resolve"])
def test_filter_skips_the_child_job_of_a_settled_flow(app, shop, t, settled_by, depth):
    @app.task(name="deliver")
    def deliver(flow: Flow) -> None:
        flow.run(shop.ship.call())

    @app.task(name="sell")
    def sell(flow: Flow) -> None:
        try:
            flow.run(shop.ship.call() if depth == 1 else deliver.call())
        finally:
            if settled_by == "refund":
                flow.step(shop.refund.call())

    job = fail(t, shop, sell)
    if settled_by == "resolve":
        app.dead.resolve(job.id)
    assert retry_by_every_filter(app) == 0
    t.run_until_idle()
    assert "ship" not in shop.done
