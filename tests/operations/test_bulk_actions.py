"""A bulk action changes the jobs that match its query, is continued by workers, and can be undone."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from relet import App, Context, RetryLater
from relet.clock import ManualClock, SystemClock
from relet.errors import Refused, UsageError
from relet.job.job import NewJob
from relet.maintain.admin import AdvanceBulk
from relet.operations import bulk_actions, bulk_steps, matching
from relet.operations.python import run_operation
from tests.app.work import work_off
from tests.operations.shop import charges, make_shop, states
from tests.support.loops import repeat_while
from tests.support.units import HOUR, SECOND


@pytest.fixture(autouse=True)
def to_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the call that starts a bulk action run it to completion, even on a busy machine."""
    monkeypatch.setattr(bulk_actions, "FOREGROUND_TIME_US", 10**9)
    monkeypatch.setattr(bulk_actions, "PREVIEW_TIME_LIMIT_US", 10**9)


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with make_shop(shared_url) as app:
        yield app


@pytest.fixture
def by_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave all steps of a bulk action to the test, and limit each step to two jobs."""
    monkeypatch.setattr(bulk_actions, "FOREGROUND_TIME_US", 0)
    monkeypatch.setattr(bulk_steps, "STEP_SIZE", 2)
    monkeypatch.setattr(bulk_steps, "MAX_PAGES_PER_STEP", 1)
    monkeypatch.setattr(bulk_steps, "PAGE_SIZE", 2)


def advance(app: App, steps: int = 100) -> None:
    with app._shared_store.use() as store:
        for _ in range(steps):
            if AdvanceBulk(app.ids).run(store) is None:
                return


def test_bulk_preview_and_dry_run_agree_with_the_filtered_job_list(app: App):
    charges(app, "acme", 2, "declined")
    charges(app, "Ünï", 1, "timed out")
    app.enqueue_by_name("charge", {"customer": "x", "fails": "no", "password": "hunter2"}, fair_by="gold")
    work_off(app)
    queries: list[tuple[Any, int]] = [
        ({"customer": "acme"}, 2),
        ({"customer": "gold"}, 1),
        ({"tenant": "acme"}, 2),
        ({"args": {"customer": "acme", "n": 1}}, 1),
        ({"text": "üNÏ"}, 1),
        ({"text": "declined 1"}, 1),
        ({"causes": [app.dead.causes()[0].key]}, 2),
        ({"ended_since": "1h", "failed": True}, 4),
        ({"failed_since": "1h"}, 4),
        ({"pending": True}, 0),
        ({"ended_until": "1h"}, 0),
        ({"slower": "1h"}, 0),
        ({"waited": "1h"}, 0),
        ({"resolved": True}, 0),
        ({"text": "hunter2"}, 0),
        ({"args": {"password": "hunter2"}}, 0),
    ]
    for query, count in queries:
        listed, counted = len(app.jobs.list(**query)), app.bulk.preview("retry", **query).matched
        assert (listed, counted, app.jobs.retry_all(dry_run=True, **query)) == (count,) * 3, query


def test_pending_filter_matches_ready_delayed_and_waiting_jobs(app: App):
    charges(app, "acme")
    work_off(app)
    made = [
        app.enqueue_by_name("charge", {"customer": "acme"}, delay=delay).id for delay in ("1h", "1h", None, None, "1h")
    ]
    made.append(app.enqueue_by_name("charge", {"customer": "acme"}, after=[made[0]]).id)
    charges(app, "other")
    first = app.jobs.list(customer="acme", pending=True, limit=4)
    rest = app.jobs.list(customer="acme", pending=True, limit=4, before=first[-1].id)
    assert [job.id for job in (*first, *rest)] == made[::-1]
    assert app.bulk.preview("cancel", customer="acme", pending=True).matched == len(made)


@pytest.mark.slow
def test_failed_since_filter_still_finds_a_failed_job_after_it_is_requeued(tmp_path: Path):
    clock = ManualClock(SystemClock().now())
    with make_shop(f"sqlite:///{tmp_path / 'jobs.db'}", clock) as app:
        for customer in ("early", "late"):
            charges(app, customer, fails="declined")
        work_off(app)
        clock.advance(2 * HOUR)
        app.jobs.retry_all(customer="late")
        charges(app, "good")
        work_off(app)
        app.jobs.retry_all(task="charge")
        found = {since: [job.args["customer"] for job in app.jobs.list(failed_since=since)] for since in ("1h", "3h")}
        assert found == {"1h": ["late"], "3h": ["late", "early"]}


def test_filtering_by_argument_value_finds_jobs_regardless_of_how_their_json_is_formatted(
    app: App, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(matching, "SCAN_WINDOW", 2)
    spelt = ('{"customer":"M\\u00fc_%"}', '{"customer": "Mü_%"}', '{"customer":"Müxy"}', '{"n":1e2}', '{"n":[1, 2]}')
    with app._shared_store.use() as store:
        store.enqueue([NewJob(app.ids.job(), "charge", args=args) for args in spelt])
    charges(app, "other", 5)
    queries: list[Any] = [{"args": {"customer": "Mü_%"}}, {"args": {"n": 100.0}}, {"args": {"n": [1, 2]}}]
    for query, count in zip(queries, (2, 1, 1), strict=True):
        listed = [len(list(app.jobs.walk(**one))) for one in (query, query | {"state": "ready"})]
        assert [*listed, app.bulk.preview("cancel", **query).matched] == [count] * 3, query


def test_undoing_a_bulk_cancel_restores_the_job_with_its_tenant_tags_and_due_time(app: App):
    was = app.enqueue_by_name("charge", {"customer": "a"}, fair_by="gold", tags={"k": "v"}, delay="1h").info()
    app.enqueue_by_name(
        "charge", {"customer": "child"}, fair_by="gold", after=[app.enqueue_by_name("charge", {"customer": "b"}).id]
    )
    action = app.bulk.start("cancel", tenant="gold")
    assert (action.state, action.done, states(app, "b")) == ("done", 2, ["ready"])
    action = app.bulk.undo(action.id)
    assert (action.state, action.undone, action.kept, action.undoable) == ("undone", 2, 0, False)
    assert [job.state for job in app.jobs.list(args={"customer": "child"})] == ["waiting", "cancelled"]
    (back,) = app.jobs.list(tenant="gold", state="scheduled")
    assert (back.args, back.tags, back.run_at) == (was.args, was.tags, was.run_at)
    with pytest.raises(Refused, match="already been undone"):
        app.bulk.undo(action.id)


@pytest.mark.slow
def test_undoing_a_bulk_action_restores_only_the_jobs_that_the_action_changed(app: App):
    charges(app, "acme", 3, "declined")
    work_off(app)
    ids = [one.id for one in app.dead.list()]
    app.dead.resolve(ids[0], by="ann", note="before")
    for chosen in ({"customer": "acme"}, {"ids": ids}):
        action = run_operation(app, bulk_actions.start, verb="resolve", **chosen)
        assert (action.done, app.dead.count()) == (2, 0)
        app.bulk.undo(action.id)
        assert [one.id for one in app.dead.list()] == ids[1:]
    app.enqueue_by_name("charge", {"customer": "b"}, priority="low", delay="1h")
    charges(app, "b")
    before = app.jobs.list(customer="b")
    for verb in ("snooze", "prioritize"):
        action = app.bulk.start(verb, due="3h", priority="high", customer="b")
        assert app.jobs.list(customer="b") != before
        app.bulk.undo(action.id)
        assert app.jobs.list(customer="b") == before
    assert app.bulk.start("delete", customer="acme").selected == 0, "dead letters only if they are asked for"


@pytest.mark.usefixtures("by_steps")
def test_stopping_a_bulk_cancel_leaves_the_remaining_jobs_unchanged(app: App):
    charges(app, "acme", 5)
    counted = app.bulk.preview("cancel", customer="acme")
    assert (counted.matched, len(counted.examples)) == (5, 3)
    charges(app, "acme")
    action = run_operation(app, bulk_actions.start, verb="cancel", customer="acme", as_of=counted.at)
    for _ in repeat_while(lambda: not app.bulk.get(action.id).done):
        advance(app, 1)
    assert app.bulk.stop(action.id).selected == 5
    advance(app)
    assert states(app, "acme") == ["cancelled"] * 2 + ["ready"] * 4


@pytest.mark.usefixtures("by_steps")
def test_bulk_action_that_crashes_partway_has_recorded_the_jobs_it_already_changed(
    app: App, monkeypatch: pytest.MonkeyPatch
):
    def crash() -> None:
        with app._shared_store.use() as store, monkeypatch.context() as patch:
            patch.setattr(bulk_steps, "LEASE_US", 0)
            patch.setattr(store, "settle_bulk", None)
            with pytest.raises(TypeError):
                bulk_steps.step(store, action.id.bytes, app.ids)

    charges(app, "acme", 3)
    action = app.bulk.start("cancel", customer="acme")
    for _ in repeat_while(lambda: app.bulk.get(action.id).state == "selecting"):
        advance(app, 1)
    crash()
    assert (states(app, "acme").count("cancelled"), app.bulk.get(action.id).done) == (2, 2)
    advance(app)
    assert app.bulk.undo(action.id).done == 3
    crash()
    advance(app)
    assert states(app, "acme") == ["cancelled"] * 3 + ["ready"] * 3
    with app._shared_store.use() as store:
        for _ in repeat_while(lambda: store.prune_admin(-SECOND, 2)):
            pass
    assert app.bulk.list() == []


@pytest.mark.usefixtures("by_steps")
def test_bulk_cancel_still_finds_a_job_that_changes_state_while_jobs_are_being_selected(app: App):
    charges(app, "acme")
    app.bulk.start("cancel", customer="acme")
    advance(app, 2)  # These two steps scan the waiting and the scheduled jobs.
    app.jobs.snooze_all("1h", customer="acme")
    advance(app)
    assert states(app, "acme") == ["cancelled"]


def test_bulk_action_with_an_empty_or_invalid_filter_is_refused(app: App):
    wrong: list[Any] = [{}, {"args": {}}, {"customer": None}, {"slower": "long"}, {"state": "ready", "resolved": True}]
    for query in wrong:
        with pytest.raises(UsageError):
            app.bulk.start("cancel", **query)
    with pytest.raises(UsageError, match="give due"):
        app.bulk.start("snooze", customer="acme")
    assert app.bulk.list() == []


@pytest.mark.slow
def test_filtering_jobs_by_duration_considers_every_attempt(tmp_path: Path):
    clock = ManualClock(SystemClock().now())
    with make_shop(f"sqlite:///{tmp_path}/jobs.db", clock) as app:

        @app.task(name="flaky", retry=2)
        def flaky(ctx: Context) -> None:
            if ctx.attempt == 1:
                clock.advance(20 * SECOND)
                raise RetryLater("10m")

        delayed = app.enqueue_by_name("charge", {"customer": "acme"}, delay="1h")
        retried = flaky.enqueue()
        clock.advance(30 * SECOND)
        work_off(app)
        clock.advance(2 * HOUR)
        with app._shared_store.use() as store:
            store.promote(10)
        work_off(app)
        assert (delayed.state, retried.state) == ("succeeded", "succeeded")
        assert [job.id for job in app.jobs.list(waited="30s")] == [retried.id]
        assert app.jobs.list(waited="31s") == []
        assert [job.id for job in app.jobs.list(slower="20s")] == [retried.id]
        assert [one.wait_seconds for one in retried.attempts] == [30, 0]
