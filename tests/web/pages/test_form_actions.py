"""Test which jobs and settings a dashboard form changes, and what its Undo button restores."""

import json
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from starlette.testclient import TestClient

from relet import App, chain
from tests.app.work import work_off
from tests.store.contract.test_budgets import cost_update
from tests.store.helpers import Worker, put_new
from tests.support.forms import confirm, main_text
from tests.web.pages.test_pages import BASE, Token, press_undo, signed_in, submit_form


def test_bulk_action_changes_only_the_ticked_jobs(app: App, open_site: TestClient):
    jobs = [app.enqueue_by_name("mail.send", {"to": "ann"}) for _ in range(3)]
    submit_form(open_site, "bulk.start", verb="cancel", chosen="1", ids=[str(job.id) for job in jobs[:2]], sure="yes")
    assert [job.state for job in jobs] == ["cancelled", "cancelled", "ready"]


def test_select_all_applies_a_bulk_action_to_every_job_that_matches_the_filters(app: App, open_site: TestClient):
    """The checkboxes of single jobs are ignored."""
    jobs = [app.enqueue_by_name("mail.send", {"to": to, "n": n}) for to, n in (("a", 1), ("a", 1), ("a", 2), ("b", 1))]
    selection = {"chosen": "1", "ids": str(jobs[0].id), "everything": "1", "matching:args": ["to=a", "n=1"]}
    submit_form(open_site, "bulk.start", verb="cancel", sure="yes", **selection)
    assert [job.state for job in jobs] == ["cancelled", "cancelled", "ready", "ready"]


def test_bulk_action_that_matches_no_job_asks_for_no_confirmation(open_site: TestClient):
    assert "applies to none" in submit_form(open_site, "bulk.start", verb="cancel", queue="empty").text


def test_confirmation_shows_a_summary_of_several_lines_whole(app: App, open_site: TestClient):
    job = app.enqueue_by_name("mail.send", {"to": "ann"})
    assert "plus its grace period." in submit_form(open_site, "jobs.cancel", id=str(job.id)).text


def test_schedule_is_deleted_only_after_confirmation(app: App, open_site: TestClient):
    for name in ("nightly", "other"):
        app.schedules.upsert_by_name(name, "mail.send", {"to": "ann"}, cron="0 3 * * *")
    assert submit_form(open_site, "schedules.delete", name="nightly").status_code == 200
    assert len(app.schedules.list()) == 2
    submit_form(open_site, "schedules.delete", name="nightly", sure="yes")
    assert [schedule.name for schedule in app.schedules.list()] == ["other"]


@pytest.mark.slow
def test_enqueue_form_accepts_a_date_as_the_delay(app: App, open_site: TestClient):
    due = datetime.now(UTC).replace(microsecond=0) + timedelta(days=3)
    page = submit_form(open_site, "jobs.enqueue", task="mail.send", args='{"to": "ann"}', delay=due.isoformat())
    assert "Enqueued, due" in page.text
    (job,) = app.jobs.list()
    assert job.run_at is not None
    assert abs(job.run_at - due) < timedelta(minutes=10)


def test_enqueue_form_reports_a_duplicate(app: App, open_site: TestClient):
    @app.task(name="report", unique="report")
    def report() -> None: ...

    pages = [submit_form(open_site, "jobs.enqueue", task="report").text for _ in range(2)]
    assert ["No job was created" in page for page in pages] == [False, True]


@pytest.mark.parametrize(
    ("old", "new"), [({}, {"value": 2}), ({"value": 1}, {"value": True}), ({"value": [False]}, {"value": [0]})]
)
def test_retry_form_can_add_an_argument_or_change_its_type(
    app: App, open_site: TestClient, old: dict[str, Any], new: dict[str, Any]
):
    @app.task(retry=1)
    def fail(value: Any = None) -> None:
        raise ValueError(value)

    job = fail.enqueue(**old)
    work_off(app)
    submit_form(open_site, "dead.retry", id=str(job.id), shown=json.dumps(old), edited=json.dumps(new))
    assert json.dumps(job.info().args) == json.dumps(new)


def test_undoing_a_queue_resume_closes_the_queue_with_its_original_reason(app: App, open_site: TestClient):
    with app._shared_store.use() as store:
        store.close_queue("email", "ann", "moving")
    page = submit_form(open_site, "queues.resume", name="email").text
    assert app.queues["email"].status().state == "open"
    press_undo(open_site, page)
    status = app.queues["email"].status()
    assert (status.state, status.close_reason) == ("closed", "moving")


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["holiday", ""])
def test_undoing_a_schedule_resume_restores_the_pause_and_its_reason(app: App, open_site: TestClient, reason: str):
    app.schedules.upsert_by_name("nightly", "mail.send", {"to": "ann"}, cron="0 3 * * *")
    assert 'id="undo"' not in submit_form(open_site, "schedules.resume", name="nightly").text
    submit_form(open_site, "schedules.pause", name="nightly", reason=reason)
    press_undo(open_site, submit_form(open_site, "schedules.resume", name="nightly").text)
    assert app.schedules.list()[0].pause_reason == reason


def test_undoing_a_customer_pause_keeps_the_rate_limits_of_other_customers(app: App, open_site: TestClient):
    app.customers.hold("bob", field="args.to", rate="1/s")
    app.customers.hold("ann", field="tenant", rate="2/s")
    press_undo(open_site, submit_form(open_site, "customers.hold", field="args.to", value="ann", sure="yes").text)
    assert {(hold.field, hold.value) for hold in app.customers.holds()} == {("args.to", "bob"), ("customer", "ann")}


@pytest.mark.parametrize(("scope", "has_undo"), [("queues.*", True), ("queues.pause", False)])
def test_undo_is_offered_only_to_a_user_who_may_perform_it(
    app: App, closed_site: TestClient, token: Token, scope: str, has_undo: bool
):
    signed_in(app, closed_site, token, "operator", scopes=["jobs.*", scope])
    page = submit_form(closed_site, "queues.pause", f"{BASE}/jobs", name="email")
    assert (app.queues["email"].status().state, 'id="undo"' in page.text) == ("paused", has_undo)


def use_up_budget(app: App, **covers: Any) -> None:
    app.budgets["claude"].set("1 USD/day", by="ann", **covers)
    with app._shared_store.use() as store:
        put_new(store)
        worker = Worker(store)
        worker.turn(updates=cost_update(worker.take(), "1"))


@pytest.mark.parametrize("on_exceeded", ["pause", "reject"])
def test_resume_of_a_queue_that_a_budget_stopped_is_refused(app: App, open_site: TestClient, on_exceeded: str):
    use_up_budget(app, queue="default", on_exceeded=on_exceeded)
    page = submit_form(open_site, "queues.resume", name="default", sure="yes").text
    assert "relet budgets lift claude" in page
    assert app.queues["default"].status().state != "open"
    assert 'name="undoing"' not in page


@pytest.mark.parametrize("noun", ["queue", "limit"])
def test_resume_says_that_a_budget_still_applies(app: App, open_site: TestClient, noun: str):
    app.limits["default"].set(concurrency=1)
    use_up_budget(app, **{noun: "default"})
    submit_form(open_site, f"{noun}s.pause", name="default")
    page = submit_form(open_site, f"{noun}s.resume", name="default").text
    assert f"{noun.capitalize()} default is still paused by budget claude" in page


@pytest.mark.parametrize("is_ticked", [True, False])
def test_retry_offers_to_restore_dependents(app: App, open_site: TestClient, is_ticked: bool):
    send = app.tasks["mail.send"]
    first, second = chain(send.call("bad"), send.call("ann")).enqueue()
    work_off(app)
    option = 'name="dependents" value="true" checked> <span>Also restore 1 dependent job<'
    assert option in open_site.get(f"{BASE}/jobs/{first.id}").text
    assert option in submit_form(open_site, "bulk.start", verb="retry", task="send").text

    page = submit_form(open_site, "dead.retry", id=str(first.id), dependents="true" if is_ticked else "")
    assert ("also restores 1 dependent job" if is_ticked else "leaves 1 dependent job cancelled") in main_text(page)
    page = confirm(open_site, page)
    assert second.state == ("waiting" if is_ticked else "cancelled")
    assert ("leaves 1 dependent job cancelled" in page.text) is not is_ticked
