"""Test operator features of the dashboard without a browser: query suggestions, exports, bulk actions and failure
causes.
"""

import csv
import io
import re
from collections.abc import Callable
from html import unescape

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.operations import bulk_actions
from relet.web.pages import bulk, problems
from relet.web.pages.query_bar import hints
from tests.app.work import work_off
from tests.store.helpers import Worker
from tests.support.waiting import until
from tests.web.pages.test_pages import API, BASE, press_undo, signed_in, submit_form

SECRET = "ghp_" + "a" * 36


def test_corrected_query_is_suggested_for_a_mistyped_search():
    for typed, meant in {
        "stat:dead queue:a": ["state:dead queue:a"],
        "state:failed": ["state:dead"],
        'shop:"a b"': ['args.shop:"a b"'],
        "task:send": ["task:mail.send"],
        "State:Dead": ["state:dead"],
        "state: dead args.to: ann": ["state:dead args.to:ann"],
        "customer:Müller & Söhne": ["Müller & Söhne"],
        "pending:yes": ["pending:true"],
        "-stat:dead": ["-state:dead"],
        '"a:b" 10:42 https://example.com': [],
    }.items():
        assert [query for _, query in hints(typed, {"task": ["mail.send"]})] == meant
    assert list(hints("tenant:globex error: x1", {})) == [], "jobs were found"


def test_job_list_page_explains_what_is_wrong_with_an_invalid_search_query(open_site: TestClient, app: App):
    app.enqueue_by_name("mail.send", {"to": "ann"})
    assert "is not a time" in open_site.get(f"{BASE}/jobs?q=customer:acme+since:lately").text
    assert "The states are" in open_site.get(f"{BASE}/jobs?q=state:failed").text
    assert [open_site.get(f"{BASE}/jobs?state={state}").text.count("<tr data-k") for state in ("dead", "ready")] == [
        0,
        1,
    ]


@pytest.mark.slow
def test_csv_exports_escape_formulas_and_redact_secrets(open_site: TestClient, app: App):
    names = ["=1+1", "+49", "-x", "@a", " =2", 'Zoë, "Z"\nInc.']
    for name in (*names, SECRET):
        app.enqueue_by_name("mail.send", {"to": name})
    found = open_site.get(f"{BASE}/export/customers.csv?field=to")
    values = {row["value"] for row in csv.DictReader(io.StringIO(found.content.decode("utf-8-sig"), newline=""))}
    assert values > {*(f"'{name}" for name in names[:-1]), names[-1]}
    for name in ("jobs", "dead-letters", "tasks", "customers", "costs", "audit"):
        found = open_site.get(f"{BASE}/export/{name}.csv?field=to")
        assert found.headers["content-disposition"] == f'attachment; filename="{name}.csv"'
        assert SECRET not in found.text
    assert "dead-letters.jsonl" in open_site.get(f"{BASE}/dead/export").headers["content-disposition"]
    page = open_site.get(f"{BASE}/customers?field=to").text
    assert 'aria-label="Cancel jobs of' in page
    assert SECRET not in page + open_site.get(f"{BASE}/jobs").text
    links = re.findall(r'class="open" href="([^"]+)"', page)
    assert sum(open_site.get(unescape(link)).text.count("<tr data-k") for link in links) == len(names)


def test_web_server_finishes_a_bulk_action_in_the_background_when_no_worker_is_running(
    open_site: TestClient, app: App, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(bulk_actions, "FOREGROUND_TIME_US", 0)
    jobs = [app.enqueue_by_name("mail.send", {"to": to}) for to in ("ann", "bob")]
    begun = open_site.post(f"{API}/bulk", json={"verb": "cancel", "args": ["to=ann"]})
    assert (begun.status_code, begun.json()["state"]) == (202, "selecting")
    until(lambda: app.bulk.get(begun.json()["id"]).state == "done")
    assert app.audit(limit=1)[0].done is None, "the count was unknown when the server responded"
    assert [job.info().state for job in jobs] == ["cancelled", "ready"]
    assert "1 of 1 job cancelled" in open_site.get(f"{BASE}/bulk/{begun.json()['id']}").text


@pytest.mark.slow
@pytest.mark.parametrize("root", [BASE, API])
def test_unfinished_bulk_action_resumes_when_a_user_views_its_progress(
    open_site: TestClient, app: App, monkeypatch: pytest.MonkeyPatch, root: str
):
    monkeypatch.setattr(bulk_actions, "FOREGROUND_TIME_US", 0)
    job = app.enqueue_by_name("mail.send", {"to": "ann"})
    action = app.bulk.start("cancel", task="mail.send")
    assert action.state == "selecting"
    assert open_site.get(f"{root}/bulk/{action.id}").status_code == 200
    until(lambda: job.info().state == "cancelled")


def test_bulk_cancel_requires_a_token_with_permission_to_cancel_jobs(
    closed_site: TestClient, bearer: Callable[..., dict[str, str]]
):
    headers = bearer("operator", scopes=["bulk.*", "dead.*"])
    for verb, status in (("retry", 202), ("cancel", 403)):
        assert closed_site.post(f"{API}/bulk", json={"verb": verb, "all": True}, headers=headers).status_code == status


def test_marking_a_filtered_group_of_similar_failures_as_resolved_can_be_undone(open_site: TestClient, app: App):
    for queue in ("email", "other"):
        app.enqueue_by_name("mail.send", {"to": "bad"}, queue=queue)
    work_off(app)
    assert "1 unresolved dead letter, 1 cause" in open_site.get(f"{BASE}/dead?queue=other&error=MAILBOX&since=1h").text
    page = submit_form(
        open_site, "bulk.start", verb="resolve", causes=app.dead.causes()[0].key, queue="other", sure="yes"
    ).text
    assert ("1 job resolved." in page, app.dead.count()) == (True, 1)
    assert "queue other · " in open_site.get(f"{BASE}/audit").text
    press_undo(open_site, page)
    assert app.dead.count() == 2


def test_waiting_count_on_the_customers_page_matches_the_linked_job_list(open_site: TestClient, app: App):
    app.enqueue_by_name("mail.send", {"to": "ann"}, fair_by="gold")
    work_off(app)
    for delay in (None, "1h"):
        app.enqueue_by_name("mail.send", {"to": "ann"}, fair_by="gold", delay=delay)
    ((link, count),) = re.findall(r'"Pending"><a [^>]*href="([^"]+)">(\d+)', open_site.get(f"{BASE}/customers").text)
    assert open_site.get(unescape(link)).text.count("<tr data-k") == int(count) == 2


@pytest.mark.slow
def test_queue_limit_form_trims_spaces_and_removes_a_limit_whose_field_is_left_empty(open_site: TestClient, app: App):
    def sent(**typed: str) -> str:
        shown = re.findall(r'name="(shown:\w+)" value="([^"]*)"', open_site.get(f"{BASE}/queues/email").text)
        submit_form(open_site, "queues.limit", name="email", **dict(shown), **typed)
        return app.queues["email"].status().limit or ""

    assert sent(concurrency=" 10 ", rate="5/s ", per_worker=" ") == "10 at once, 5/s"
    assert sent(concurrency="", rate="5/s", per_worker="") == "5/s"
    assert sent(concurrency="", rate="None", per_worker="") == ""


def test_long_cancel_reason_is_truncated_on_job_page(open_site: TestClient, app: App):
    job = app.enqueue_by_name("mail.send", {"to": "ann"})
    job.cancel("long " * 100)
    assert re.search(r"\(long [long ]+…\)", open_site.get(f"{BASE}/jobs/{job.id}").text)


def test_health_page_shows_paused_queue_as_paused(open_site: TestClient, app: App):
    app.queues["email"].pause()
    assert re.findall(r"<b>email</b>.*?</span> (\w+)", open_site.get(f"{BASE}/health").text) == ["paused"]


def test_page_that_lists_bulk_actions_has_a_link_to_older_ones(
    open_site: TestClient, app: App, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(bulk, "NEWEST", 1)
    first, _ = (str(app.bulk.start("cancel", queue="email").id) for _ in range(2))
    page = open_site.get(f"{BASE}/bulk").text
    (link,) = re.findall(r'href="([^"]+)">Show older', page)
    assert (first in page, first in open_site.get(link).text) == (False, True)


def test_confirmation_page_for_a_bulk_cancel_describes_the_affected_jobs_and_mentions_undo(
    open_site: TestClient, app: App
):
    app.enqueue_by_name("mail.send", {"to": "ann"})
    assert (
        "and have not finished. You can undo" in submit_form(open_site, "bulk.start", verb="cancel", queue="email").text
    )


def test_compare_page_shows_how_a_failed_job_differs_from_the_previous_successful_job(open_site: TestClient, app: App):
    jobs = [app.enqueue_by_name("mail.send", {"to": to, "n": 2}) for to in ("ann", "bob", "bad", "eve")]
    work_off(app)
    page = open_site.get(f"{BASE}/jobs/{jobs[2].id}/compare").text
    assert [text in page for text in (str(jobs[1].id), "args.to ≠", "args.n ≠")] == [True, True, False]


def test_submitting_a_form_while_signed_out_redirects_to_sign_in_and_remembers_the_page(closed_site: TestClient):
    sent = closed_site.post(f"{BASE}/do/bulk.start", data={"back": f"{BASE}/dead?queue=a"}, follow_redirects=False)
    assert sent.headers["location"] == f"/sign-in?to={BASE}/dead%3Fqueue%3Da"


def test_pages_are_compressed_except_for_cross_site_requests(open_site: TestClient):
    for site, encoding in (("same-origin", "gzip"), ("cross-site", None)):
        assert open_site.get(BASE, headers={"sec-fetch-site": site}).headers.get("content-encoding") == encoding


def test_stopped_workers_are_listed_separately_below_live_workers(open_site: TestClient, app: App):
    with app._shared_store.use() as store:
        Worker(store, "gone", host="a").leave("killed by ann")
        Worker(store, "alive", host="b")
    live, _, ended = open_site.get(f"{BASE}/workers").text.partition("1 worker ended in the last hour")
    assert ("alive" in live, "/workers/gone" in live, "killed by ann" in ended) == (True, False, True)


def test_overview_url_accepts_trailing_slash(open_site: TestClient):
    assert open_site.get(f"{BASE}/").url.path == BASE


def test_number_of_waiting_jobs_is_shown_as_a_lower_bound_when_there_are_too_many_to_count(
    open_site: TestClient, app: App, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(problems, "CAP", 2)
    for to in ("ann", "bob", "eve"):
        app.enqueue_by_name("mail.send", {"to": to})
    assert "(at least 2 jobs wait)" in open_site.get(BASE).text
    assert open_site.get(f"{BASE}/health").text.count("(at least 2 jobs wait)") == 1


def test_argument_filter_matches_exact_value_of_any_type(app: App):
    values = ("shop-7", "shop-70", 7, -70, True, None, "8", "long" * 30)
    jobs = {value: app.enqueue_by_name("other", {"v": value}).id for value in values}
    for value, job in jobs.items():
        assert [one.id for one in app.jobs.list(args={"v": value})] == [job], value


def test_clicking_undo_after_muting_an_error_reopens_its_dead_letters(open_site: TestClient, app: App):
    for to in ("bad", "bad"):
        app.enqueue_by_name("mail.send", {"to": to})
    work_off(app)
    page = submit_form(open_site, "dead.mute", causes=[app.dead.causes()[0].key]).text
    assert (app.dead.count(), len(app.dead.muted())) == (0, 1)
    press_undo(open_site, page)
    assert (app.dead.count(), app.dead.muted()) == (2, [])


def purge_form(site: TestClient) -> tuple[str, dict[str, str]]:
    """Return the operation name and the form fields of the Purge button on a queue's page."""
    (form,) = (one for one in site.get(f"{BASE}/queues/email").text.split("<form") if ">Purge<" in one)
    fields = dict(re.findall(r'name="(\w+)" value="([^"]*)"', form.partition("</form>")[0]))
    return re.findall(r'/do/([\w.]+)"', form)[0], fields


@pytest.mark.slow
def test_purging_a_queue_shows_example_jobs_before_confirmation_and_can_be_undone(open_site: TestClient, app: App):
    for queue, delay in (("email", None), ("email", "1h"), ("other", None)):
        app.enqueue_by_name("mail.send", {"to": "ann"}, queue=queue, delay=delay)
    name, fields = purge_form(open_site)
    asked = submit_form(open_site, name, **fields).text
    assert ("Cancel 2 jobs?" in asked, "For example" in asked) == (True, True)
    page = submit_form(open_site, name, **fields, sure="yes").text
    assert [job.queue for job in app.jobs.list(pending=True)] == ["other"]
    press_undo(open_site, page)
    assert sorted(job.state for job in app.jobs.list(queue="email", pending=True)) == ["ready", "scheduled"]


def test_user_without_bulk_permission_is_warned_that_a_purge_cannot_be_undone(closed_site: TestClient, app: App, token):
    app.enqueue_by_name("mail.send", {"to": "ann"})
    site = signed_in(app, closed_site, token, "admin", scopes=["queues.*", "jobs.list"])
    name, fields = purge_form(site)
    assert "You cannot undo this" in submit_form(site, name, **fields).text
    assert "1 job of email cancelled" in submit_form(site, name, **fields | {"back": f"{BASE}/queues"}, sure="yes").text


def test_job_list_notes_that_webhook_deliveries_are_hidden(open_site: TestClient, app: App):
    assert "are left out" not in open_site.get(f"{BASE}/jobs").text
    app.webhooks.add("https://hooks.example.com/a", events=["job.dead"], name="alerts")
    assert "state%3Aready%20internal%3Atrue" in open_site.get(f"{BASE}/jobs?q=state:ready").text
    assert "are left out" not in open_site.get(f"{BASE}/jobs?q=internal:true").text
    app.webhooks["alerts"].delete()


def test_filters_on_the_dead_letter_page_also_apply_to_its_list_of_affected_customers(open_site: TestClient, app: App):
    for tenant, queue in (("gold", "email"), ("gold", "email"), ("tin", "other")):
        app.enqueue_by_name("mail.send", {"to": "bad"}, queue=queue, tags={"tenant": tenant})
    work_off(app)

    def named(query: str) -> list[tuple[str, str]]:
        page = open_site.get(f"{BASE}/dead?cause={app.dead.causes()[0].key}&{query}").text
        return re.findall(r'customer%3A\w+">(\w+) <b>(\d+)</b>', page)

    assert named("since=1h&error=MAILBOX") == [("gold", "2"), ("tin", "1")]
    assert (named("queue=other"), named("error=disk")) == ([("tin", "1")], [])


def test_undo_button_restores_a_queue_pause_with_its_original_end_time(open_site: TestClient, app: App):
    queue = app.queues["email"]
    queue.pause(until="1h")
    before = queue.status().paused_until
    assert before is not None
    press_undo(open_site, submit_form(open_site, "queues.resume", name="email").text)
    assert queue.status().paused_until == before


def test_undo_button_restores_a_removed_customer_rate_limit(open_site: TestClient, app: App):
    before = app.customers.hold("acme", rate="10/min", until="1h", reason="a flood")
    press_undo(open_site, submit_form(open_site, "customers.resume", field="customer", value="acme").text)
    (hold,) = app.customers.holds()
    assert (hold.rate, hold.until, hold.reason) == (before.rate, before.until, "a flood")


def test_undo_button_resumes_a_limit_that_was_paused_for_one_customer(open_site: TestClient, app: App):
    app.limits["stripe"].set(concurrency=1)
    page = submit_form(open_site, "limits.pause", name="stripe", key="acme").text
    press_undo(open_site, page)
    assert not app.limits["stripe"].resume("acme"), "it was still paused"


def test_page_of_a_limit_shows_the_plan_of_an_idle_key(open_site: TestClient, app: App):
    app.limits["stripe"].set(concurrency=1)
    app.limits["stripe"].set(key=7, concurrency=5, rate="600/min")
    page = open_site.get(f"{BASE}/limits/stripe").text
    assert "5 at once, 600/min" in page
    assert "0 of 5" in page


def test_muting_an_already_muted_error_offers_no_undo(open_site: TestClient, app: App):
    app.enqueue_by_name("mail.send", {"to": "bad"})
    work_off(app)
    causes = [app.dead.causes()[0].key]
    assert ['id="undo"' in submit_form(open_site, "dead.mute", causes=causes).text for _ in range(2)] == [True, False]
