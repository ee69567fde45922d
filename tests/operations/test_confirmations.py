"""Commands and pages name an action's effects before it runs, and then change only what they have shown."""

import io

import psycopg
import pytest
from starlette.testclient import TestClient

from relet import App, Flow, Reject, chain
from relet.errors import OutcomeUnknown, Refused
from tests.support.actions import claim_one, stored_events, work_until_idle
from tests.support.commands import run_command
from tests.support.forms import asks, confirm, main_text, submit
from tests.web.conftest import bearer, token

__all__ = ["bearer", "token"]


@pytest.fixture
def done():
    return []


@pytest.fixture
def app(shared_url, done):
    with App(shared_url) as made:

        @made.task(name="work", retry=1)
        def work(n: int, fails: bool = False) -> int:
            if fails:
                raise Reject("no")
            done.append(n)
            return n + 1

        @made.task(name="refund")
        def refund(_result: int) -> None: ...

        @made.task(name="order")
        def order(flow: Flow, event: str = "approved") -> None:
            flow.step(work.call(0), name="charge", undo=refund)
            flow.wait_for(event, bool, timeout="1d")

        yield made


@pytest.fixture
def work(app):
    return app.tasks["work"]


@pytest.fixture
def site(app):
    with TestClient(app.dashboard(open_to_all=True), base_url="http://localhost") as client:
        yield client


def with_dependents(work):
    """Enqueue 2 jobs in the queue `import`, with 6 dependents."""
    for n in range(2):
        parent = work.options(queue="import").enqueue(n)
        children = [work.options(after=parent).enqueue(10) for _ in range(2)]
        work.options(after=children).enqueue(20)


@pytest.mark.parametrize(
    "command", ["jobs cancel --queue import", "bulk start cancel --queue import", "queues purge import"]
)
@pytest.mark.parametrize("flag", ["--dry-run", "--yes"])
def test_command_names_the_dependents_that_it_cancels(app, work, capsys, command, flag):
    with_dependents(work)
    assert run_command(*command.split(), flag, "--url", app.url) == 0
    assert "This also cancels 6 dependent jobs." in capsys.readouterr().err
    assert app.jobs.counts()["cancelled"] == (8 if flag == "--yes" else 0)


def test_preview_counts_the_dependents_of_a_running_job(app, work):
    parent = work.enqueue(1)
    work.options(after=parent).enqueue(2)
    claim_one(app, "work")
    assert "This also cancels 1 dependent job." in app.bulk.preview("cancel", state="running").effects
    assert parent.info().cancel_asked is None


def test_preview_says_at_least_for_more_dependents_than_one_transaction_handles(app, work, monkeypatch):
    monkeypatch.setattr("relet.store.dependencies.consequences.MAX_CHILDREN_NOTIFIED", 3)
    parent = work.options(queue="import").enqueue(1)
    app.enqueue_many(work.options(after=parent).call(n) for n in range(5))
    assert "This also cancels at least 3 dependent jobs." in app.bulk.preview("cancel", queue="import").effects
    assert app.bulk.undo(app.bulk.start("cancel", queue="import").id).undone == 6


def test_preview_does_not_wait_for_a_locked_job(kept_pg_url):
    with App(kept_pg_url) as app, psycopg.connect(kept_pg_url) as request:
        index = app.task(name="index", unique="k", rerun=True)(lambda: None)
        index.enqueue()
        index.options(tx=request).enqueue()
        preview = app.bulk.preview("cancel", task="index")
    assert (preview.matched, preview.skipped) == (1, 0)
    assert "The preview had to stop" in preview.effects[-1]


def test_dry_run_calls_no_hook_and_sends_no_webhook(app, work):
    work.enqueue(1)
    work_until_idle(app)
    work.options(notify="https://example.com/hook").enqueue(2)
    enqueued = []

    @app.around_enqueue
    def record(job):
        enqueued.append(job)
        yield

    assert app.jobs.again_all(task=work, dry_run=True) == app.jobs.cancel(all=True, dry_run=True) == 1
    assert (enqueued, len(app.jobs.list()), stored_events(app)) == ([], 2, 0)


def test_viewer_is_refused_a_preview(app, bearer):
    with TestClient(app.dashboard(open_to_all=False), base_url="http://localhost") as site:
        answer = site.get("/api/v1/bulk/preview?verb=cancel&all=true", headers=bearer("viewer"))
    assert answer.status_code == 403
    assert "requires the role operator" in answer.json()["detail"]


def test_undo_of_a_cancel_restores_the_dependents(app, work, done):
    first, *_ = chain(work.options(queue="import").call(1), work.partial(), work.partial()).enqueue()
    late = work.options(after=first, delay="1d").enqueue(9).info()
    preview = app.bulk.preview("cancel", queue="import")
    assert preview.effects == ("This also cancels 3 dependent jobs.",)

    action = app.bulk.undo(app.bulk.start("cancel", queue="import").id)
    assert (action.undone, action.kept) == (4, 0)
    work_until_idle(app)
    assert done == [1, 2, 3]
    assert [job.run_at for job in app.jobs.list(pending=True)] == [late.run_at]


def test_undo_restores_a_job_whose_parent_it_did_not_cancel(app, work, done):
    parent = work.options(delay="1d").enqueue(1)
    work.options(queue="mail", after=parent).enqueue(2)
    assert app.bulk.undo(app.bulk.start("cancel", queue="mail").id).undone == 1
    work_until_idle(app)
    assert done == []
    app.jobs.snooze(parent.id)
    work_until_idle(app)
    assert done == [1, 2]


def test_undo_lists_the_dependents_that_it_cannot_restore(app, work):
    with app.batch(on_success=work.call(2)) as batch:
        batch.add(work.options(queue="import").call(1))
    effects = app.bulk.preview("cancel", queue="import").effects
    assert "This makes 1 batch fail." in effects
    assert effects[-1].startswith("An undo cannot bring back 1 job.")
    action = app.bulk.undo(app.bulk.start("cancel", queue="import").id)
    (kept,) = app.bulk.jobs(action.id, "kept")
    assert (kept.job.args, kept.why) == ({"n": 2}, "it depends on a batch that has ended, and is not restored")


def test_undo_of_copies_refunds_no_flow(app):
    app.tasks["order"].enqueue().cancel()
    action = app.bulk.start("again", task="order")
    work_until_idle(app)
    assert app.bulk.undo(action.id).kept == 1
    assert len(app.jobs.list(task="order", pending=True)) == 1


def test_copy_never_runs_ahead_of_an_unfinished_parent(app, work):
    child = work.options(after=work.options(delay="2h").enqueue(1)).enqueue(2)
    child.cancel()
    with pytest.raises(Refused, match="depends on other jobs"):
        app.jobs.again(child.id)
    assert app.jobs.again_all(task=work) == app.bulk.start("again", task=work).done == 0


def test_previews_name_a_lost_place_in_a_line(app, work):
    work.options(order="a", order_on_dead="continue").enqueue(1, fails=True)
    work_until_idle(app)
    work.options(order="a", delay="1h").enqueue(2)
    assert "behind all later jobs with the same order key" in app.bulk.preview("retry", state="dead").effects[0]
    assert app.bulk.preview("cancel", pending=True).effects[0].startswith("An undo puts 1 job behind")


def test_confirmation_promises_no_undo_that_is_impossible(app, site):
    app.tasks["order"].enqueue()
    work_until_idle(app)
    app.emit("approved", True)
    work_until_idle(app)
    text = main_text(submit(site, "bulk.start", verb="delete", task="order"))
    assert "An undo cannot bring back 1 job. Reason: it is a flow, which gets no backup." in text
    assert "You can undo this" not in text


@pytest.mark.parametrize("most", [10_000, 0], ids=["by ids", "by time"])
def test_confirmed_bulk_action_spares_later_dead_letters(app, work, site, monkeypatch, most):
    monkeypatch.setattr("relet.web.pages.forms.MAX_CONFIRMED_JOBS", most)
    work.enqueue(1, fails=True)
    later = work.options(delay="1h").enqueue(2, fails=True)
    work_until_idle(app)
    page = submit(site, "bulk.start", verb="resolve", task="work")
    app.jobs.snooze(later.id)
    work_until_idle(app)
    confirm(site, page)
    assert [letter.id for letter in app.dead.list()] == [later.id]


@pytest.mark.parametrize(
    ("operation", "fields"),
    [("bulk.start", {"verb": "cancel", "queue": "default"}), ("queues.purge", {"name": "default"})],
)
def test_confirmed_cancel_spares_an_older_job_that_came_to_match(app, work, site, operation, fields):
    retried = work.enqueue(1, fails=True)
    work_until_idle(app)
    shown = work.enqueue(2)
    page = submit(site, operation, **fields)
    retried.retry()
    confirm(site, page)
    assert (shown.state, retried.state) == ("cancelled", "ready")


@pytest.mark.parametrize("command", ["jobs cancel --all", "bulk start cancel --all", "queues purge default"])
def test_confirmed_command_spares_an_older_job_that_came_to_match(app, work, monkeypatch, command):
    retried = work.enqueue(1, fails=True)
    work_until_idle(app)
    shown = work.enqueue(2)

    class Terminal(io.StringIO):
        def isatty(self):
            return True

        def readline(self):
            retried.retry()
            return "y\n"

    monkeypatch.setattr("sys.stdin", Terminal())
    run_command(*command.split(), "--url", app.url)
    assert (shown.state, retried.state) == ("cancelled", "ready")


def test_dashboard_asks_before_it_repeats_work(app, work, site):
    succeeded, flow = work.enqueue(1), app.tasks["order"].enqueue()
    work_until_idle(app)
    cancelled = work.enqueue(2)
    cancelled.cancel()
    for job, said in (
        (succeeded, "does the work of 1 succeeded job a second time"),
        (flow, "copies 1 unfinished job, so the work will be done twice"),
        (flow, "In order, `charge` will run again."),
    ):
        page = submit(site, "jobs.run-again", id=str(job.id))
        assert asks(page)
        assert said in main_text(page)
    assert app.jobs.counts()["ready"] == 0
    assert not asks(submit(site, "jobs.run-again", id=str(cancelled.id)))
    confirm(site, page)
    assert app.jobs.counts()["ready"] == 2


def test_dashboard_retries_a_plain_dead_letter_at_once(app, work, site):
    job = work.enqueue(1, fails=True)
    work_until_idle(app)
    assert not asks(submit(site, "dead.retry", id=str(job.id)))
    assert job.state == "ready"


def test_dashboard_names_the_held_jobs_that_a_deletion_cancels(app, work, site):
    job = work.enqueue(1, fails=True)
    work.options(after=job, on_dep_failure="hold").enqueue(2)
    work_until_idle(app)
    assert "This also cancels 1 dependent job." in main_text(submit(site, "dead.delete", id=str(job.id)))


def test_dashboard_names_what_skipping_or_answering_a_wait_can_reverse(app, site):
    flows = [app.tasks["order"].enqueue() for _ in range(3)]
    work_until_idle(app)
    skip = submit(site, "flows.skip", id=str(flows[0].id), step="approved")
    answer = submit(site, "flows.emit", event="approved", **{"value:decision:": "false"})
    for page in (skip, answer):
        assert "In order, `charge` would then be reversed by `refund`." in main_text(page)
    assert "This answers 3 waiting flows at once." in main_text(answer)
    work_until_idle(app)
    assert [flow.state for flow in flows] == ["scheduled"] * 3

    confirm(site, answer)
    work_until_idle(app)
    assert [flow.state for flow in flows] == ["succeeded"] * 3


def test_dashboard_warns_before_an_undo_job_is_cancelled(app, site):
    flow = app.tasks["order"].enqueue()
    work_until_idle(app)
    page = submit(site, "jobs.cancel", id=str(app.flows.show(flow.id).flow.undo_id))
    assert "`charge` can no longer be reversed by `refund`" in main_text(page)


@pytest.mark.parametrize("flag", ["--dry-run", "--yes"])
def test_deleting_a_schedule_names_the_runs_that_it_cancels(app, work, capsys, flag):
    run = app.job(app.schedules.upsert("report", work.call(1), every="1d").trigger())
    assert run_command("schedules", "delete", "report", flag, "--url", app.url) == 0
    assert "This cancels 1 queued run of the schedule." in capsys.readouterr().err
    assert run.state == ("cancelled" if flag == "--yes" else "ready")


@pytest.mark.parametrize("operation", ["jobs.cancel", "bulk.start"])
def test_dashboard_asks_again_if_a_flow_has_charged_since_the_question(app, site, operation):
    flow = app.tasks["order"].enqueue()
    by_filter = {"verb": "cancel", "task": "order", "undo_steps": "true"}
    page = submit(site, operation, **({"id": str(flow.id)} if operation == "jobs.cancel" else by_filter))
    assert "refund" not in main_text(page)
    work_until_idle(app)

    page = confirm(site, page)
    assert "`charge` will be reversed by `refund`" in main_text(page)
    assert not flow.state.ended
    confirm(site, page)
    assert flow.state == "cancelled"


@pytest.mark.parametrize("operation", ["jobs.run-again", "bulk.start"])
def test_double_click_on_a_confirmation_enqueues_one_copy(app, work, site, done, operation):
    job = work.enqueue(1)
    work_until_idle(app)
    fields = {"id": str(job.id)} if operation == "jobs.run-again" else {"verb": "again", "task": "work"}
    page = submit(site, operation, **fields)
    assert [confirm(site, page).status_code for _ in range(2)] == [200, 200]
    work_until_idle(app)
    assert done == [1, 1]


@pytest.mark.parametrize(("operation", "copies"), [("jobs.run-again", 1), ("jobs.run-again-matching", 0)])
def test_form_acts_again_after_an_unknown_outcome_only_if_that_is_safe(app, work, site, operation, copies):
    """The first request writes nothing, but the dashboard cannot know that. Only a single copy has a fixed id."""
    job = work.enqueue(1)
    work_until_idle(app)
    errors = [OutcomeUnknown("The reply was lost.")]

    @app.around_enqueue
    def fail_once(_enqueue):
        if errors:
            raise errors.pop()
        yield

    fields = {"id": str(job.id)} if operation == "jobs.run-again" else {"task": "work"}
    for _ in range(2):
        page = submit(site, operation, once="form", sure="yes", **fields)
    assert (errors, len(app.jobs.list(pending=True))) == ([], copies)
    assert ("had already been sent" in page.text) == (not copies)


@pytest.mark.parametrize(("second_page", "copies"), [("same", 1), ("reloaded", 2)])
def test_form_acts_once_even_if_a_live_update_comes_between_two_clicks(app, work, site, second_page, copies):
    job = work.enqueue(1)
    work_until_idle(app)
    fields = {"id": str(job.id), "sure": "yes"}
    submit(site, "jobs.run-again", once="same", seen_at=job.info().created_at.isoformat(), **fields)
    page = submit(site, "jobs.run-again", once=second_page, seen_at=app.audit()[0].at.isoformat(), **fields)
    assert len(app.jobs.list(pending=True)) == copies
    assert ("had already been sent" in page.text) == (copies == 1)


def test_dashboard_asks_before_it_retries_a_superseded_letter(app, work, site):
    keyed = work.options(unique="price", rerun=True)
    old = keyed.enqueue(1, fails=True)
    work_until_idle(app)
    keyed.enqueue(2)
    work_until_idle(app)
    assert "This can overwrite newer data" in main_text(submit(site, "dead.retry", id=str(old.id)))
    assert old.state == "dead"


def test_filter_that_names_an_undo_task_cancels_its_jobs_only_with_keep_steps(app):
    app.tasks["order"].enqueue()
    work_until_idle(app)
    with pytest.raises(Refused, match="Spared 1 flow"):
        app.jobs.cancel(task="order.undo")
    with pytest.raises(Refused, match="Spared 1 flow"):
        app.bulk.start("cancel", task="order.undo")
    assert app.jobs.cancel(task="order.undo", spare_flows=True) == 0
    assert [job.state for job in app.jobs.list(task="order.undo")] == ["waiting"]
    app.jobs.cancel(task="order.undo", keep_steps=True)
    assert [job.state for job in app.jobs.list(task="order.undo")] == ["cancelled"]
