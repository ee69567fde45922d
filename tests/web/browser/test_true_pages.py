"""Test that pages hide secrets, show true figures and times, and offer the obvious next action."""

import re
from collections.abc import Callable
from typing import Any

import pytest

from relet import App, Context, Flow, Reject
from tests.app.work import work_off
from tests.support.tokens import admin_link, viewer_token
from tests.support.waiting import until
from tests.support.web_server import ServerThread
from tests.web.browser.shop import *  # noqa: F403  the `app` and `served` fixtures

pytestmark = [
    pytest.mark.system,
    pytest.mark.filterwarnings("ignore:.*running event loop"),
]  # The loop is Playwright's.

NewPage = Callable[..., Any]
PASSWORD = "correct horse, battery's staple"


def text_of(page: Any, address: str) -> str:
    page.goto(address)
    return " ".join(page.text_content("main").split())


def test_secret_argument_is_masked_in_errors_logs_exports_and_search(new_page: NewPage, served: str, app: App):
    @app.task(name="login", retry=1)
    def login(ctx: Context, name: str, password: str) -> int:
        ctx.log(f"trying {password} for {name}", typed=password)
        return int(password)

    @app.task(name="signup")
    def signup(flow: Flow, password: str) -> None:
        flow.log(f"got {password}")
        flow.step(login.call("ann", password))

    @app.task(name="rotate")
    def rotate(flow: Flow) -> None:
        flow.step(login.call("ann", PASSWORD))

    jobs = [login.enqueue("ann", PASSWORD), signup.enqueue(PASSWORD), rotate.enqueue()]
    short = login.enqueue("bob", "for")
    work_off(app)
    page = new_page()
    for job in jobs:
        text = text_of(page, f"{served}/jobs/{job.id}")
        assert "trying [redacted] for ann" in text
        assert "invalid literal" in text
        assert "horse" not in text
    assert "invalid literal for int()" in text_of(page, f"{served}/jobs/{short.id}")
    for path in ("", "/jobs", "/dead", "/flows", "/export/jobs.csv", "/export/dead-letters.csv"):
        response = page.request.get(served + path)
        assert response.ok
        assert "horse" not in response.text()
    assert "Found 0 jobs" in text_of(page, f"{served}/jobs?q=horse")


def test_cause_never_shows_one_message_for_all(new_page: NewPage, served: str, app: App):
    @app.task(name="push")
    def push(error: str) -> None:
        raise Reject(error)

    for error in ("HTTP 503", "HTTP 503", "HTTP 404", "no rate for 'USD'", "no rate for 'GBP'"):
        push.enqueue(error)
    work_off(app)
    page = new_page()
    assert text_of(page, f"{served}/dead").count("messages differ") == 1
    assert sorted(page.locator("a.error").all_inner_texts()) == ["HTTP 404", "HTTP 503", "no rate for '…'"]
    page.get_by_role("button", name="Retry all 2: no rate").click()
    page.wait_for_selector(".confirm >> text=All with the cause no rate for '…'")


def test_resolved_jobs_are_marked_and_not_listed_under_a_count_of_zero(new_page: NewPage, served: str, app: App):
    job = app.enqueue_by_name("mail.send", {"to": "bad"})
    work_off(app)
    app.dead.resolve(job.id)
    page = new_page()
    page.goto(f"{served}/jobs?q=state:dead")
    assert "resolved" in page.inner_text("tr[data-state=dead]")
    assert page.locator(".chip[data-k=dead] b").count() == 0


def test_time_range_shows_its_real_state(new_page: NewPage, served: str, app: App):
    app.enqueue_by_name("mail.send", {"to": "ann"})
    page = new_page()

    def choose(*selectors: str) -> tuple[str, str]:
        for selector in selectors:
            with page.expect_navigation():
                page.click(selector)
        return page.input_value("#q"), page.inner_text(".segments [aria-current]")

    page.goto(f"{served}/jobs")
    assert choose("text=1 hour", ".chip[data-k=dead]") == ("since:1h state:dead resolved:false", "1 hour")
    assert choose("text=7 days") == ("state:dead resolved:false since:7d", "7 days")
    assert choose("text=Any time") == ("state:dead resolved:false", "Any time")
    assert choose(".chip[data-k=succeeded]", "text=1 hour", ".chip[data-k=ready]") == ("since:1h state:ready", "1 hour")
    assert "Found 1 job" in page.inner_text("#rows")


def test_costs_of_customers_are_complete_or_marked(
    new_page: NewPage, served: str, app: App, monkeypatch: pytest.MonkeyPatch
):
    @app.task(name="spend", customer="{customer}")
    def spend(ctx: Context, customer: str) -> None:
        ctx.cost("3")

    for customer in ("small", "big", "big"):
        spend.enqueue(customer)
    work_off(app)
    monkeypatch.setattr("relet.operations.customers.USAGE_PAGE_SIZE", 2)
    monkeypatch.setattr("relet.operations.customers.COUNT_TIME_LIMIT_US", 10**9)
    page = new_page()
    page.goto(f"{served}/customers")
    assert page.locator("td[data-l=Cost]").all_inner_texts() == ["$6.00", "$3.00"]
    monkeypatch.setattr("relet.operations.customers.COUNT_TIME_LIMIT_US", -1)
    page.reload()
    assert page.locator("td[data-l=Cost]").all_inner_texts() == ["$6.00", "$3.00"]
    assert "lower bounds" in text_of(page, f"{served}/customers?field=args.customer")
    assert page.locator("td[data-l=Cost]").all_inner_texts() == ["$6.00+"]
    header, row = page.request.get(f"{served}/export/customers.csv?field=args.customer").text().splitlines()
    assert header.endswith('"is_partial"')
    assert row.endswith('"true"')


def test_flow_shows_its_undos_also_after_it_is_run_again(new_page: NewPage, served: str, app: App):
    @app.task(name="refund")
    def refund(receipt: str) -> None: ...

    @app.task(name="charge")
    def charge() -> str:
        return "receipt"

    @app.task(name="fulfil")
    def fulfil(flow: Flow) -> None:
        flow.step(charge.call(), undo=refund)
        raise Reject("sold out")

    job = fulfil.enqueue()
    work_off(app)
    page = new_page()
    page.goto(f"{served}/jobs/{job.id}")
    page.get_by_role("button", name="Run again", exact=True).click()
    page.click(".confirm button.strong")
    until(lambda: len(app.jobs.list(task="fulfil")) == 2)
    work_off(app)
    assert "has the undo refund" in text_of(page, f"{served}/jobs/{job.id}")
    steps = page.locator(".steps li:has(.outcome) .label b").all_inner_texts()
    assert steps == ["charge", "refund[charge]"]


def test_times_are_in_the_chosen_zone_and_a_waiting_flow_has_no_snooze(new_page: NewPage, served: str, app: App):
    @app.task(name="approve")
    def approve(flow: Flow) -> None:
        flow.wait_for("approved", timeout="7d")

    job = approve.enqueue()
    work_off(app)
    app.schedules.upsert_by_name("morning", "mail.send", {"to": "ann"}, cron="0 6 * * *", tz="Pacific/Auckland")
    page = new_page()
    page.context.add_cookies([{"name": "relet_zone", "value": "Asia/Tokyo", "url": served}])
    flow_text = text_of(page, f"{served}/jobs/{job.id}")
    assert "Snooze" not in flow_text
    assert app.jobs.snooze_all("30d", task="approve") == 0
    assert "in 30d" not in text_of(page, f"{served}/jobs/{job.id}")
    schedule_text = text_of(page, f"{served}/schedules/morning")
    assert "06:00:00 NZ" in schedule_text
    for text in (flow_text, text_of(page, f"{served}/flows"), schedule_text):
        assert " JST" in text
        assert not re.search(r"\d UTC", text)


def test_batch_retries_only_its_own_dead_jobs(new_page: NewPage, served: str, app: App):
    other = app.enqueue_by_name("mail.send", {"to": "bad"})
    with app.batch("import") as batch:
        batch.add_many(app.tasks["mail.send"].call(to=to) for to in ("bad", "bad", "ann"))
    work_off(app)
    page = new_page()
    assert "Found 3 jobs" in text_of(page, f"{served}/jobs?q=batch:{batch.id}")
    page.click("a.open")
    page.click("dt:text-is('Batch') + dd a")
    page.click("text=Retry dead jobs")
    page.click(".confirm button.primary")
    until(lambda: [letter.id for letter in app.dead.list()] == [other.id])


def test_job_links_to_its_schedule(new_page: NewPage, served: str, app: App):
    app.schedules.upsert_by_name("nightly", "mail.send", {"to": "ann"}, cron="0 3 * * *")
    app.schedules["nightly"].trigger()
    page = new_page()
    page.goto(f"{served}/jobs")
    page.click("a.open")
    page.click("dt:text-is('Schedule') + dd a")
    page.wait_for_url("**/schedules/nightly")


def test_postponed_webhook_message_can_be_sent_now(new_page: NewPage, served: str, app: App):
    app.webhooks.add("https://hooks.example.com/in", ["job.dead"], name="ops")
    app.webhooks["ops"].test()
    (sender,) = app.jobs.list(task="webhooks:deliver")
    app.jobs.snooze(sender.id, "1h")
    page = new_page()
    assert "next try in" in text_of(page, f"{served}/webhooks")
    page.click("text=Send now")
    until(lambda: app.jobs.list(task="webhooks:deliver", state="ready"))


def test_audit_log_names_targets_and_refusals_and_tokens_show_their_end(new_page: NewPage, app: App):
    link = admin_link(app)
    viewer = viewer_token(app, "vera")
    viewer_token(app, "old", lasts_us=1)
    app.customers.hold("globex", reason="import loop")
    with ServerThread(app) as server:
        root = server.base.removesuffix("/admin/workers")
        page = new_page()
        page.goto(f"{root}/sign-in")
        page.fill("[name=token]", viewer.text)
        with page.expect_navigation():
            page.keyboard.press("Enter")
        assert "need the role operator" in text_of(page, f"{server.base}/queues")
        headers = {"authorization": f"Bearer {viewer.text}"}
        assert page.request.post(f"{root}/api/v1/queues/email/pause", headers=headers).status == 403

        page = new_page()
        page.goto(f"{root}/sign-in/link?code={link.text}")
        with page.expect_navigation():
            page.click("button")
        assert "refused: Permission denied" in text_of(page, f"{server.base}/audit?subject=email&who=vera")
        assert "customers.hold" in text_of(page, f"{server.base}/audit?subject=globex")
        expired = page.locator("tr.past")
        assert "expired" in expired.inner_text()
        assert expired.locator("button").count() == 0
        assert re.match(r"in [67]d", page.inner_text(f"tr[data-k='{link.id}'] [data-l=Expires]"))
        page.get_by_role("button", name="Revoke vera").click()
        assert "vera" in page.inner_text(".confirm h2")
        with page.expect_navigation():
            page.click(".confirm button.danger")
        page.goto(f"{server.base}/audit?act=tokens.revoke")
        assert "vera" in page.inner_text("[data-l=Target]")
        page.close()
