"""What the copy of a job keeps, by every way of copying, and what the undo of a bulk action restores."""

from collections.abc import Callable
from uuid import UUID

import pytest

from relet import App, Reject
from relet.errors import Refused
from relet.job.job import Options
from relet.operations import bulk, bulk_steps
from relet.operations.job_copy import NOT_COPIED
from relet.rules.limits.customer import hold_name
from relet.testing import Harness

pytestmark = pytest.mark.usefixtures("t")

WAYS: dict[str, Callable[[App, UUID], object]] = {
    "again": lambda app, job_id: app.jobs.again(job_id),
    "patched": lambda app, job_id: app.jobs.again(job_id, patch={"n": 2}),
    "again_all": lambda app, _: app.jobs.again_all(task="export"),
    "bulk again": lambda app, _: app.bulk.start("again", task="export"),
    "undo": lambda app, _: app.bulk.undo(app.bulk.list()[0].id),
}


@pytest.fixture
def app() -> App:
    return App("sqlite:///:memory:")


@pytest.mark.parametrize("way", WAYS)
def test_copy_of_a_cancelled_job_keeps_the_original_options(app: App, way: str):
    @app.task(name="export")
    def export(n: int) -> None: ...

    job = export.options(order="a:7", fair_by="acme", tags={"k": "v"}, requires={"region": "eu"}, queue="q").enqueue(1)
    app.bulk.start("cancel", task="export")

    WAYS[way](app, job.id)

    (copy,) = app.jobs.list(pending=True, tenant="acme")
    assert (copy.order, copy.tags, copy.needs, copy.queue) == ("a:7", {"k": "v"}, ["region=eu"], "q")


@pytest.mark.parametrize("limit", ["expires", "deadline"])
@pytest.mark.parametrize("action", ["snooze", "retry", "retry and restore"])
@pytest.mark.parametrize(("age", "runs"), [("50s", True), ("70s", False)])
def test_copy_of_a_job_expires_like_a_newly_enqueued_job(
    app: App, t: Harness, limit: str, action: str, age: str, runs: bool
):
    """Snoozing or retrying the original lifts its time limit, but the copy gets the limit again."""
    started: list[int] = []

    @app.task(name="send")
    def send(n: int) -> None:
        started.append(n)
        raise Reject("no address")

    job = send.options(**{limit: "1m"}).enqueue(1)
    if action == "snooze":
        app.jobs.snooze(job.id, "1h")
    else:
        t.run_until_idle()
        app.dead.retry(job.id)
    if action == "retry and restore":
        app.bulk.undo(app.bulk.start("cancel", task="send").id)
    (original,) = app.jobs.list(pending=True)

    app.queues["default"].pause()
    app.jobs.again(original.id, patch={"n": 2})
    t.advance(age)
    app.queues["default"].resume()
    t.run_until_idle()

    assert (2 in started) is runs


def test_options_left_out_of_a_job_copy_get_their_default_values():
    assert {name: getattr(Options(), name) for name in NOT_COPIED} == NOT_COPIED


def test_rerun_with_new_arguments_recomputes_the_unique_key_and_the_tenant(app: App):
    @app.task(name="sync", unique="sync:{shop}", fair_by="{shop}")
    def sync(shop: str) -> None: ...

    old = sync.enqueue("a")
    copy = app.jobs.again(old.id, patch={"shop": "b"})

    assert [job.id for job in app.jobs.list(tenant="b")] == [copy.id]
    assert (sync.enqueue("a"), sync.enqueue("b")) == (old, copy)


@pytest.mark.parametrize("verb", ["cancel", "snooze"])
@pytest.mark.parametrize("declared", [True, False], ids=["task's expiry", "call's expiry"])
@pytest.mark.parametrize(("age", "runs"), [("50s", 1), ("70s", 0)])
def test_job_keeps_its_original_expiry_when_a_bulk_action_is_undone(
    app: App, t: Harness, verb: str, declared: bool, age: str, runs: int
):
    sent: list[int] = []
    send = app.task(name="send", expires="1m" if declared else None)(lambda: sent.append(1))
    (send if declared else send.options(expires="1m")).enqueue()
    action = (
        app.bulk.start("cancel", task="send") if verb == "cancel" else app.bulk.start("snooze", due="1h", task="send")
    )
    t.advance(age)

    assert app.bulk.undo(action.id).undone == 1
    t.run_until_idle()

    assert (len(sent), app.jobs.list(pending=True)) == (runs, [])


def test_restored_job_does_not_expire_if_it_ran_before_being_cancelled(app: App, t: Harness):
    runs: list[int] = []

    @app.task(name="send", expires="1m")
    def send() -> None:
        runs.append(1)
        if len(runs) == 1:
            raise OSError("once")

    send.enqueue()
    t.run_until_idle()
    action = app.bulk.start("cancel", task="send")
    t.advance("1h")
    app.bulk.undo(action.id)
    t.run_until_idle()

    assert len(runs) == 2


@pytest.mark.parametrize(("overlap", "restored"), [("skip", 0), ("queue", 0), ("allow", 1)])
def test_undoing_a_cancel_restores_a_scheduled_job_only_if_runs_may_overlap(
    app: App, t: Harness, overlap: str, restored: int
):
    report = app.task(name="report")(lambda: None)
    app.schedules.upsert("hourly", report.call(), every="1h", overlap=overlap)
    assert t.fire() == ["hourly"]

    action = app.bulk.undo(app.bulk.start("cancel", task="report").id)

    assert (action.undone, action.kept) == (restored, 1 - restored)


def test_undoing_a_bulk_cancel_is_refused_while_the_queue_is_closed(app: App):
    app.task(name="send")(lambda: None).enqueue()
    action = app.bulk.start("cancel", task="send")
    app.queues["default"].close()

    with pytest.raises(Refused, match="relet queues resume default"):
        app.bulk.undo(action.id)
    app.queues["default"].resume()

    assert app.bulk.undo(action.id).undone == 1


def test_restoring_cancelled_jobs_can_continue_after_their_queue_reopens(app: App, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(bulk, "BATCH_SIZE", 1)
    for queue in ("open", "closed", "open"):
        app.enqueue_by_name("send", {}, queue=queue)
    action = app.bulk.start("cancel", task="send")
    app.queues["closed"].close()

    stopped = app.bulk.undo(action.id)
    assert (stopped.state, stopped.undone, stopped.kept, stopped.undoable) == ("stopped", 1, 0, True)
    assert "was closed" in app.bulk.jobs(action.id)[0].why
    app.queues["closed"].resume()

    assert (app.bulk.undo(action.id).undone, len(app.jobs.list(pending=True))) == (3, 3)


@pytest.mark.parametrize("tie", ["order", "after"])
def test_no_job_of_a_sequence_starts_while_the_sequence_is_being_cancelled(
    app: App, t: Harness, tie: str, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(bulk_steps, "STEP_SIZE", 2)
    book = app.task(name="book", order="account" if tie == "order" else None)(lambda: None)
    last = book.options(delay="1h").enqueue()
    for _ in range(6):
        last = (book if tie == "order" else book.options(after=last, on_dep_failure="run")).enqueue()
    action_id = app.ids.job()
    with app._shared_store.use() as store:
        store.begin_bulk(action_id, '{"verb": "cancel", "query": {"task": "book"}}', "ann")

    for _ in range(20):
        with app._shared_store.use() as store:
            bulk_steps.step(store, action_id, app.ids)
        assert t.run_until_idle() == 0

    assert (app.bulk.list()[0].state, app.bulk.list()[0].done) == ("done", 7)


@pytest.mark.parametrize("action", ["retry", "again", "prioritize"])
def test_jobs_run_in_their_original_order_after_a_bulk_action(app: App, t: Harness, action: str):
    seen: list[int] = []

    @app.task(name="send")
    def send(n: int) -> None:
        seen.append(n)
        if action == "retry":
            raise Reject

    app.enqueue_many(send.call(n) for n in range(4))
    if action == "prioritize":
        app.jobs.prioritize_all("high", task="send")
    else:
        t.run_until_idle()
        seen.clear()
        (app.jobs.retry_all if action == "retry" else app.jobs.again_all)(task="send")
    t.run_until_idle()

    assert seen == [0, 1, 2, 3]


def test_undoing_a_bulk_resolve_keeps_a_later_resolution(app: App, t: Harness):
    @app.task(name="send")
    def send() -> None:
        raise Reject

    job = send.enqueue()
    t.run_until_idle()
    action = app.bulk.start("resolve", task="send")
    app.dead.retry(job.id)
    t.run_until_idle()
    app.dead.resolve(job.id)

    assert app.bulk.undo(action.id).kept == 1
    assert app.dead.get(job.id).resolved


def test_restored_job_runs_if_its_customer_is_no_longer_paused(app: App, t: Harness, monkeypatch: pytest.MonkeyPatch):
    """The pause ends after the bulk action selects the job and before it cancels the job."""

    @app.task(name="send", customer="{customer}")
    def send(customer: str) -> None: ...

    send.enqueue("ann")
    app.queues["default"].pause()
    app.customers.hold("ann")
    select = bulk_steps._select_next_jobs

    def select_and_resume(store, *args):
        selected = select(store, *args)
        store.end_hold(hold_name("tenant", "ann"))
        store.wake_held(10)
        return selected

    monkeypatch.setattr(bulk_steps, "_select_next_jobs", select_and_resume)
    app.bulk.undo(app.bulk.start("cancel", task="send", state="scheduled").id)
    app.queues["default"].resume()

    assert t.run_until_idle() == 1


def test_copy_of_a_job_expires_like_its_most_recent_enqueue(app: App, t: Harness):
    send = app.task(name="send", unique="key", rerun=True)(lambda: None).options(expires="1m")
    job = send.enqueue()
    app.jobs.snooze(job.id, "1h")
    send.enqueue()
    job.cancel()

    copy = app.jobs.again(job.id)
    t.advance("70s")
    t.run_until_idle()

    assert "expired" in copy.info().error
