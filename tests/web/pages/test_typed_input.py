"""Test what the dashboard does with typed and pasted input: ids, searches, refused forms and the reports of actions."""

import json
import re
from html import unescape
from typing import Any
from uuid import UUID

import pytest
from starlette.testclient import TestClient

from relet import App, Context, Flow
from relet.errors import UsageError
from relet.operations import customers, matching
from relet.settings import Settings
from tests.app.work import work_off
from tests.support.forms import confirm
from tests.support.waiting import until
from tests.web.pages.test_pages import API, BASE, press_undo, submit_form

SECRET = "ghp_" + "a" * 36


def rows(page: Any) -> list[str]:
    return re.findall(r'<tr data-k="([^"]+)"', page.text)


def text_of(page: Any, kind: str) -> str:
    (text,) = re.findall(rf'<p class="{kind}"[^>]*>([^<]*)', page.text)
    return unescape(text)


def send(app: App, to: str, **options: Any) -> str:
    return str(app.enqueue_by_name("mail.send", {"to": to}, **options).id)


def open_saved_view(site: TestClient) -> Any:
    (link,) = re.findall(r'href="([^"]+)"><span aria-hidden="true">☆', site.get(f"{BASE}/jobs").text)
    return site.get(unescape(link))


def test_searching_for_a_full_or_shortened_job_id_opens_that_job(
    open_site: TestClient, app: App, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(matching, "SCAN_WINDOW", 1)
    job, other, *_ = (send(app, "ann") for _ in range(5))
    for typed in (f" {job.upper()} ", f"…{job[-12:]}", job[-12:], f"id:{job[:23]}", f"state:dead {job}"):
        found = open_site.get(f"{BASE}/jobs", params={"q": typed}, follow_redirects=False)
        assert found.headers["location"] == f"{BASE}/jobs/{job}", typed
    assert open_site.get(f"{BASE}/jobs/{job[-12:]}").url.path == f"{BASE}/jobs/{job}"
    assert rows(open_site.get(f"{BASE}/jobs", params={"q": f"id:{job} id:…{other[-12:]}"})) == [other, job]


def test_search_for_an_id_that_matches_no_job_falls_back_to_a_text_search(open_site: TestClient, app: App):
    job = send(app, str(UUID(int=7)))
    assert rows(open_site.get(f"{BASE}/jobs?q={UUID(int=7)}")) == [job]


@pytest.mark.parametrize("phrase", ["connection refused", "NOT NULL failed", "exit code -9", "order id=5 missing"])
def test_api_search_treats_several_words_as_one_phrase(open_site: TestClient, app: App, phrase: str):
    """This applies to a saved view and to the `text` filter."""
    job = send(app, phrase)
    send(app, " ".join(reversed(phrase.split())))
    app.views.save("mine", f"{phrase} state:ready since:2 hours")
    page = open_saved_view(open_site)
    assert rows(page) == [job]
    assert "Delete view" in page.text
    assert [str(found.id) for found in app.jobs.list(text=phrase)] == [job]
    assert [found["id"] for found in open_site.get(f"{API}/jobs", params={"text": phrase}).json()["jobs"]] == [job]


def test_saved_search_matches_separate_words_instead_of_an_exact_phrase(open_site: TestClient, app: App):
    job = send(app, "acme pays CHF")
    send(app, "acme pays CHF late")
    (query,) = re.findall(r'name="query" value="([^"]+)"', open_site.get(f"{BASE}/jobs?q=chf acme -late").text)
    app.views.save("mine", unescape(query))
    assert rows(open_saved_view(open_site)) == [job]


def test_unknown_time_zone_is_shown_as_an_error_in_the_display_settings_form(open_site: TestClient):
    page = open_site.post(f"{BASE}/looks", data={"zone": "Europe/Berln", "back": f"{BASE}/queues"})
    assert text_of(page, "refusal").startswith("Time zone: 'Europe/Berln'")
    assert re.search(r'<input name="zone" aria-invalid="true"[^>]* value="Europe/Berln">', page.text)
    assert '<details open class="menu" id="display">' in page.text
    assert "relet_zone" not in open_site.cookies


def test_search_supports_combined_alternative_and_negated_terms(open_site: TestClient, app: App):
    names = {
        send(app, "acme pays CHF"): "a",
        send(app, "acme", queue="bills", delay="1h"): "b",
        send(app, "CHF", queue="other"): "c",
    }
    for typed, expected in {
        "chf acme": "a",
        '"chf acme"': "",
        "acme -chf": "b",
        "-queue:email": "cb",
        "queue:email queue:bills": "ba",
        "-state:ready": "b",
        "pays OR queue:other": "ca",
        "to=CHF": "c",
        "-args.to:acme since:2020-12-27 04:00": "ca",
    }.items():
        assert "".join(names[job] for job in rows(open_site.get(f"{BASE}/jobs", params={"q": typed}))) == expected, (
            typed
        )
    assert "since cannot be repeated" in open_site.get(f"{BASE}/jobs?q=since:1h+since:2h").text


def test_bulk_action_does_not_touch_jobs_that_the_search_excludes(open_site: TestClient, app: App):
    spared = send(app, "acme")
    send(app, "globex")
    page = open_site.get(f"{BASE}/jobs?q=-acme").text
    matching = dict(re.findall(r'name="(matching:\w+)" value="([^"]*)"', page))
    submit_form(open_site, "bulk.start", verb="cancel", everything="yes", sure="yes", **matching)
    assert [str(job.id) for job in app.jobs.list(state="ready")] == [spared]
    with app._shared_store.use() as store:
        stored = json.loads(store.insights.bulk_actions(1)[0].request)
    assert (stored["query"]["search"], "keys" in stored) == ("-acme", False)
    for search in (" ", "-state:raedy"):
        with pytest.raises(UsageError):
            app.jobs.cancel(search=search)


def test_undecryptable_jobs_do_not_match_a_negated_search_term(app: App):
    with App(settings=Settings.load({"url": app.url, "keys": "k" * 43})) as with_key:
        send(with_key, "acme")
        assert len(with_key.jobs.list(search="-globex")) == 1
    assert [len(app.jobs.list(search=search)) for search in ("-acme", "-args.to:acme", "-queue:x")] == [0, 0, 1]


def test_search_and_autocomplete_do_not_reveal_secrets(open_site: TestClient, app: App):
    jobs = [send(app, SECRET), send(app, "Ann Lee")]
    assert rows(open_site.get(f"{BASE}/jobs?q=-ghp_aaa")) == jobs[::-1]
    assert open_site.get(f"{BASE}/completions?field=args.to").json() == ['"Ann Lee"']
    assert {"queue:", "args.to:"} < set(open_site.get(f"{BASE}/completions").json())


@pytest.mark.slow
def test_invalid_form_is_shown_again_with_the_error_and_the_entered_values(open_site: TestClient, app: App):
    job = send(app, "ann", tags={"tenant": "acme"})
    mail = {"name": "email"}
    for path, action, fields, refused, message in (
        (
            "/queues/email",
            "queues.pause",
            {**mail, "until": "soon", "reason": '"<b>'},
            "until",
            "Resume after: 'soon' is",
        ),
        ("/queues/email", "queues.limit", {**mail, "rate": "fast"}, "rate", "Rate: 'fast' is not a rate"),
        ("/queues/email", "queues.share", {**mail, "tenant": "a", "weight": "x"}, "weight", "Weight: enter a whole"),
        (
            "/customers",
            "customers.hold",
            {"field": "customer", "value": "acme", "rate": "x"},
            "rate",
            "Rate for acme: ",
        ),
        ("/costs", "budgets.set", {"name": "b", "amount": "$20/day"}, "queue", "Queue to pause: choose the queue"),
        (
            "/webhooks",
            "webhooks.put",
            {"name": "a", "url": "https://example.com"},
            "events",
            "Events: tick at least one",
        ),
        ("/jobs", "jobs.enqueue", {"task": "mail.send", "args": "{"}, "args", "Arguments: invalid JSON"),
        ("/jobs", "bulk.start", {"verb": "snooze", "ids": job}, "due", "Due: enter a time"),
        (
            f"/jobs/{job}",
            "jobs.snooze",
            {"id": job, "due": "2020-01-01"},
            "due",
            "Run it later: 2020-01-01 00:00:00 UTC",
        ),
    ):
        page = submit_form(open_site, action, BASE + path, **fields)
        (form,) = (form for form in re.findall(r"(?s)<form.*?</form>", page.text) if 'id="refusal"' in form)
        assert page.status_code == 400
        assert text_of(page, "refusal").startswith(message)
        assert f'name="{refused}" aria-invalid="true"' in form
        assert {*fields.values(), BASE + path} <= {*map(unescape, re.findall(r'(?:value="|>)([^"<]*)', form))}


def test_invalid_filter_value_is_shown_again_with_its_error(open_site: TestClient):
    page = open_site.get(f"{BASE}/dead?view=open&cause=&since=lately")
    assert text_of(page, "refusal").startswith("Failed within: 'lately' is not a time")
    assert 'value="lately"' in page.text


def test_success_message_of_an_action_states_the_chosen_time_and_the_number_of_jobs(open_site: TestClient, app: App):
    job = send(app, "ann")
    paused = submit_form(open_site, "queues.pause", name="email", until="15")
    assert re.fullmatch(r"Queue email paused until .* UTC \(in 15s\)\. It has 1 pending job\.", text_of(paused, "said"))
    snoozed = submit_form(open_site, "jobs.snooze", id=job, due="2099-12-29 04:16:25 UTC")
    assert text_of(snoozed, "said").startswith("Job rescheduled to 2099-12-29 04:16:25 UTC (in ")
    submit_form(open_site, "queues.limit", name="email", concurrency=" 1,000", rate="300 per minute")
    assert open_site.get(f"{API}/queues/email").json()["limit"] == "1000 at once, 300/min"


def test_pausing_a_customer_reports_how_many_jobs_are_affected(open_site: TestClient, app: App):
    """If no job matches, the page suggests a similar name."""
    first = send(app, "ann", tags={"tenant": "globex"})
    send(app, "bob", tags={"tenant": "globex"}, after=[UUID(first)])
    page = submit_form(open_site, "customers.hold", value="globex ")
    assert text_of(page, "said") == "globex: now paused. This affects 2 pending jobs."
    assert [(action.done, action.skipped) for action in app.bulk.list()] == [(2, 0)]
    press_undo(open_site, page.text)
    assert app.customers.holds() == []
    page = submit_form(open_site, "customers.hold", value="Globx")
    assert text_of(page, "said").endswith("No job matches at the moment. Did you mean globex?")


def test_customer_with_many_jobs_does_not_push_other_customers_off_the_customer_page(
    open_site: TestClient, app: App, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(customers, "MAX_COUNTED", 4)
    for name in ["flood"] * 3 + ["acme"] * 2 + ["flood"] * 3 + ["acme"]:
        send(app, name)
    page = open_site.get(f"{BASE}/customers?field=to")
    assert rows(page) == ["acme", "flood"]
    assert page.text.count(">3+</a>") == 2


def test_clicking_a_column_heading_sorts_the_table_in_either_direction(open_site: TestClient, app: App):
    for queue in "abbbcc":
        send(app, "ann", queue=queue)
    page = open_site.get(f"{BASE}/queues?sort=nothing")
    for expected in ("abc", "bca", "acb"):
        assert "".join(rows(page)) == expected
        page = open_site.get(unescape(re.findall(r'href="([^"]+)">Ready<', page.text)[0]))


def test_queues_without_ready_jobs_come_last_when_sorted_by_age_in_either_direction(open_site: TestClient, app: App):
    for queue in "bac":
        send(app, "ann", queue=queue)
    send(app, "ann", queue="0", delay="1h")
    assert rows(open_site.get(f"{BASE}/queues?sort=-oldest")) == ["b", "a", "c", "0"]
    assert rows(open_site.get(f"{BASE}/queues?sort=oldest")) == ["c", "a", "b", "0"]


@pytest.mark.slow
def test_flow_page_shows_step_logs_and_accepts_an_approval_only_once(open_site: TestClient, app: App):
    @app.task(name="note")
    def note(ctx: Context, text: str) -> str:
        ctx.log(f"wrote {text} {SECRET}")
        return text

    @app.task(name="order", customer="{customer}")
    def order(flow: Flow, customer: str) -> None:
        flow.step(note.call("one"), key="1", undo=note)
        flow.run(note.call("two"), key="2")
        flow.wait_for("approved", bool)

    def is_folded() -> bool:
        return (
            'data-k="flows"' in open_site.get(f"{BASE}/queues?{app.ids.job().hex()}=1").text.partition("Not in use")[2]
        )

    assert is_folded()
    path = f"{BASE}/jobs/{order.enqueue('initech').id}"
    with app.worker(queues=["default"]):
        until(lambda: [flow.activity for flow in app.flows.list()] == ["waiting for event"])
    assert not is_folded()
    assert re.search(r"(?s)initech.*waits for the event", open_site.get(f"{BASE}/flows").text)
    assert "waiting <b>0</b>" in open_site.get(f"{BASE}/jobs").text, "the undo job only stands by"
    status = open_site.get(f"{API}/status").json()
    assert (status["counts"]["waiting"], {queue["waiting"] for queue in status["queues"]}) == (0, {0})
    page = open_site.get(path).text
    steps = re.findall(r'(?s)<li data-k="(?:step|job) .*?</li>', page)
    assert [set(re.findall(r"wrote (\w+)", step)) for step in steps] == [{"one"}, {"two"}]
    assert SECRET not in page
    form = dict(re.findall(r'name="(event|flow|wait)" value="([^"]+)"', page))
    confirm(open_site, submit_form(open_site, "flows.emit", path, **form, **{"value:decision:": "true"}))
    late = submit_form(open_site, "flows.emit", path, **form, **{"value:decision:": "false"})
    assert re.fullmatch(r"Already approved by .+ at .+ UTC\. Your answer changed nothing\.", text_of(late, "said"))
    assert [entry.act for entry in app.audit()] == ["flows.emit"]


def test_failure_group_is_titled_with_its_newest_error_message(open_site: TestClient, app: App):
    @app.task(name="convert", retry=1)
    def convert(currency: str) -> None:
        raise KeyError(currency)

    convert.enqueue("CHF")
    work_off(app)
    assert "<b>KeyError: 'CHF'</b>" in unescape(open_site.get(f"{BASE}/dead").text)


def test_csv_export_escapes_control_characters_and_hides_secrets(open_site: TestClient, app: App):
    send(app, "a\x1b[2Jb", order=SECRET)
    assert "a\\x1b[2Jb" in open_site.get(f"{BASE}/export/customers.csv?field=to").text
    assert SECRET not in open_site.get(f"{BASE}/export/jobs.csv").text + open_site.get(f"{BASE}/lines").text


def test_only_admins_see_the_full_url_of_a_webhook(closed_site: TestClient, app: App, bearer: Any):
    app.webhooks.add("https://hooks.example.com/T1/abc?token=x", ["job.dead"], name="chat")
    urls = [
        closed_site.get(f"{API}/webhooks/chat", headers=bearer(role)).json()["url"] for role in ("operator", "admin")
    ]
    assert urls == ["https://hooks.example.com/…", "https://hooks.example.com/T1/abc?token=x"]


@pytest.mark.parametrize(
    ("path", "action", "fields"),
    [("/costs", "budgets.set", {"amount": "$20/day", "queue": "email"}), ("/audit", "tokens.add", {"role": "admin"})],
)
def test_invalid_name_is_marked_at_its_own_field(open_site: TestClient, path: str, action: str, fields: dict[str, str]):
    page = submit_form(open_site, action, BASE + path, name="a\tb", **fields)
    assert re.findall(r'name="(\w+)" aria-invalid', page.text) == ["name"]


def test_refused_bulk_action_keeps_its_ticked_rows_and_its_choice(open_site: TestClient, app: App):
    job = send(app, "ann")
    send(app, "bob")
    page = submit_form(open_site, "bulk.start", f"{BASE}/jobs", verb="snooze", ids=job, due="x", priority="low")
    assert re.findall(r'value="([^"]+)"[^<>]* (?:checked|selected)>', page.text) == [job, "low"]


def test_refusal_without_its_form_on_the_page_gets_an_error_page(open_site: TestClient):
    page = submit_form(open_site, "queues.pause", f"{BASE}/workers", name="email", until="soon")
    assert page.status_code == 400
    assert "is not a time" in page.text
