"""A bulk action selects jobs within all of its time limits, and skips jobs that change after they were selected."""

from datetime import datetime
from typing import Any
from uuid import UUID

import pytest

from relet import App
from relet.errors import Refused
from relet.formats.moment import from_at
from relet.operations import bulk_actions
from relet.operations.python import run_operation
from relet.store.jobs.bulk import BulkMethods
from relet.testing import Harness
from tests.operations.scoped import run_steps, select_only, start_in_background
from tests.operations.shop import charges, make_shop, states

pytestmark = pytest.mark.usefixtures("t")


@pytest.fixture
def app() -> App:
    return make_shop("sqlite:///:memory:")


def enqueue_hourly(app: App, t: Harness, count: int) -> list[datetime]:
    """Enqueue one job per hour, and return their times. The clock stops one hour after the last."""
    times: list[datetime] = []
    for _ in range(count):
        times.append(from_at(t.clock.now()))
        charges(app, "acme")
        t.advance("1h")
    return times


def cancelled(app: App) -> list[int]:
    """Return the positions of the cancelled jobs, counted from the oldest job."""
    return [n for n, state in enumerate(states(app, "acme")) if state == "cancelled"]


def skip_reasons(app: App, action: UUID, outcome: str = "skipped") -> list[str]:
    return [str(item.why) for item in app.bulk.jobs(action, outcome)]


@pytest.mark.parametrize(("as_of", "until", "expected"), [(3, 1, [0]), (1, 3, [0, 1])], ids=["until", "as_of"])
def test_bulk_cancel_selects_only_jobs_that_satisfy_both_time_filters(
    app: App, t: Harness, as_of: int, until: int, expected: list[int]
):
    times = enqueue_hourly(app, t, 4)
    query = {"verb": "cancel", "customer": "acme", "as_of": times[as_of], "until": times[until]}
    assert run_operation(app, bulk_actions.preview, **query).matched == len(expected)
    run_operation(app, bulk_actions.start, **query)
    assert cancelled(app) == expected


def test_bulk_action_measures_the_since_filter_from_a_given_reference_time(app: App, t: Harness):
    times = enqueue_hourly(app, t, 4)
    run_operation(app, bulk_actions.start, verb="cancel", customer="acme", as_of=times[2], since="90m")
    assert cancelled(app) == [1, 2]


@pytest.mark.parametrize("until", [None, "2200-01-01T00:00:00Z"])
def test_job_enqueued_after_a_bulk_action_was_started_is_not_affected_by_it(app: App, t: Harness, until: str | None):
    charges(app, "acme")
    action = start_in_background(app, "cancel", customer="acme", until=until)
    t.advance("1s")
    charges(app, "acme")
    run_steps(app, action)
    assert states(app, "acme") == ["cancelled", "ready"]


def test_bulk_action_measures_job_age_from_when_the_action_was_requested(app: App, t: Harness):
    enqueue_hourly(app, t, 3)
    action = start_in_background(app, "cancel", customer="acme", since="150m", until="90m")
    t.advance("1d")
    run_steps(app, action)
    assert cancelled(app) == [1]


def test_jobs_selected_by_id_must_also_match_the_state_filter(app: App):
    jobs = [app.enqueue_by_name("charge", {"customer": "acme"}, delay=delay).id for delay in (None, "1h")]
    action = run_operation(app, bulk_actions.start, verb="cancel", ids=[*jobs, *jobs], state="scheduled")
    assert (action.selected, states(app, "acme")) == (1, ["ready", "cancelled"])


def test_filter_on_finish_time_includes_its_lower_bound_and_excludes_its_upper_bound(app: App, t: Harness):
    times: list[datetime] = []
    for n in range(3):
        times.append(from_at(t.clock.now()))
        app.enqueue_by_name("charge", {"customer": "acme", "n": n})
        t.run_until_idle()
        t.advance("1h")
    assert [job.args["n"] for job in app.jobs.list(ended_since=times[1], ended_until=times[2])] == [1]


@pytest.mark.parametrize("verb", ["delete", "resolve", "retry"])
def test_bulk_action_skips_a_job_that_ran_again_after_being_selected(app: App, t: Harness, verb: str):
    charges(app, "acme", 2, "declined")
    t.run_until_idle()
    action = select_only(app, verb, customer="acme", state="dead")
    changed = app.dead.list()[0].id
    app.dead.retry(changed)
    t.run_until_idle()

    run_steps(app, action)

    assert [letter.id for letter in app.dead.list()] == [changed]
    assert [item.id for item in app.bulk.jobs(action, "skipped")] == [changed]
    assert app.bulk.get(action).done == 1


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["delete", "resolve", "retry"])
def test_bulk_action_skips_a_dead_lettered_job_that_was_retried_after_being_selected(app: App, t: Harness, verb: str):
    charges(app, "acme", 1, "declined")
    t.run_until_idle()
    action = select_only(app, verb, customer="acme", state="dead")
    app.dead.retry(app.dead.list()[0].id)
    run_steps(app, action)
    assert (app.bulk.get(action).skipped, states(app, "acme")) == (1, ["ready"])


@pytest.mark.parametrize("verb", ["cancel", "snooze", "prioritize"])
def test_bulk_action_skips_a_job_that_succeeded_after_being_selected(app: App, t: Harness, verb: str):
    charges(app, "acme")
    action = select_only(app, verb, customer="acme", due="1h", priority="high")
    t.run_until_idle()
    run_steps(app, action)
    (reason,) = skip_reasons(app, action)
    assert "succeeded" in reason
    assert not app.bulk.get(action).undoable


def test_bulk_rerun_skips_a_job_that_was_deleted_after_being_selected(app: App, t: Harness):
    charges(app, "acme")
    t.run_until_idle()
    action = select_only(app, "again", customer="acme")
    with app._shared_store.use() as store:
        store.delete_job(app.jobs.list()[0].id.bytes)
    run_steps(app, action)
    assert (app.bulk.get(action).skipped, states(app, "acme")) == (1, [])


def test_bulk_action_does_not_change_any_more_jobs_once_it_is_stopped(app: App, monkeypatch: pytest.MonkeyPatch):
    charges(app, "acme", 2)
    action = select_only(app, "cancel", customer="acme")
    fence = BulkMethods.fence_bulk

    def stop_then_fence(*args: Any) -> Any:
        app.bulk.stop(action)
        return fence(*args)

    monkeypatch.setattr(BulkMethods, "fence_bulk", stop_then_fence)
    run_steps(app, action)
    found = app.bulk.get(action)
    assert (found.state, found.done, states(app, "acme")) == ("stopped", 0, ["ready", "ready"])


def test_bulk_action_can_be_stopped_while_it_selects_jobs_but_not_after_it_has_finished(app: App):
    charges(app, "acme")
    stopped = app.bulk.stop(start_in_background(app, "cancel", customer="acme"))
    assert (stopped.state, states(app, "acme")) == ("stopped", ["ready"])
    done = app.bulk.start("cancel", customer="acme")
    for action in (stopped, done, done):
        with pytest.raises(Refused):
            app.bulk.stop(action.id)
    assert app.bulk.get(done.id).state == "done"


def test_bulk_action_that_was_stopped_can_still_be_undone(app: App):
    charges(app, "acme")
    action = select_only(app, "cancel", customer="acme")
    app.bulk.stop(action)
    assert (app.bulk.undo(action).state, states(app, "acme")) == ("undone", ["ready"])


@pytest.mark.parametrize("verb", ["snooze", "prioritize"])
def test_undoing_a_bulk_action_does_not_change_a_job_that_has_succeeded_in_the_meantime(
    app: App, t: Harness, verb: Any
):
    charges(app, "acme")
    action = app.bulk.start(verb, due="1h", priority="high", customer="acme")
    t.run_until_idle(skip_ahead=True)
    undone = app.bulk.undo(action.id)
    assert (undone.done, undone.undone, undone.kept) == (1, 0, 1)


def test_undoing_a_bulk_rerun_cancels_only_the_new_jobs_that_have_not_finished_yet(app: App, t: Harness):
    charges(app, "acme", 2)
    t.run_until_idle()
    action = app.bulk.start("again", customer="acme")
    t.run_at_most({app.tasks["charge"]: 1})
    undone = app.bulk.undo(action.id)
    assert (undone.undone, undone.kept) == (1, 1)
    assert sorted(states(app, "acme")) == ["cancelled", "succeeded", "succeeded", "succeeded"]


def test_undoing_a_bulk_retry_does_not_change_a_job_that_was_cancelled_in_the_meantime(app: App, t: Harness):
    charges(app, "acme", 1, "declined")
    t.run_until_idle()
    action = app.bulk.start("retry", customer="acme")
    app.jobs.cancel(task="charge")
    assert (app.bulk.undo(action.id).kept, states(app, "acme")) == (1, ["cancelled"])


def test_undoing_a_bulk_reopen_does_not_resolve_a_job_that_failed_again(app: App, t: Harness):
    charges(app, "acme", 1, "declined")
    t.run_until_idle()
    app.bulk.start("resolve", customer="acme")
    action = app.bulk.start("reopen", customer="acme")
    app.bulk.start("retry", customer="acme")
    t.run_until_idle()
    assert (app.bulk.undo(action.id).kept, app.dead.count()) == (1, 1)


@pytest.mark.parametrize(("note", "expected"), [("", "earlier"), ("newer", "newer")])
def test_bulk_resolve_replaces_the_note_on_a_dead_letter_only_when_a_new_note_is_given(
    app: App, t: Harness, note: str, expected: str
):
    charges(app, "acme", 1, "declined")
    t.run_until_idle()
    (letter,) = app.dead.list()
    app.dead.resolve(letter.id, by="ann", note="earlier")
    app.bulk.start("reopen", customer="acme")
    app.bulk.start("resolve", customer="acme", note=note)
    with app._shared_store.use() as store:
        stored = store.insights.dead_letter(letter.id.bytes)
    assert stored is not None
    assert stored.notes == expected


@pytest.mark.parametrize(
    ("verb", "filters"),
    [("delete", {"state": "ready"}), ("resolve", {"resolved": True}), ("reopen", {"resolved": False})],
)
def test_bulk_action_does_not_select_jobs_that_it_cannot_change(
    app: App, t: Harness, verb: Any, filters: dict[str, Any]
):
    charges(app, "acme", 2, "declined")
    charges(app, "acme")
    t.run_until_idle()
    charges(app, "acme")
    app.dead.resolve(app.dead.list()[0].id, by="ann")
    assert app.bulk.start(verb, **filters).selected == 0
    assert (states(app, "acme"), app.dead.count()) == (["dead", "dead", "succeeded", "ready"], 1)
