"""Test that a form acts once, and only on what its user has seen."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest

from relet import App
from tests.app.work import work_off
from tests.support.waiting import until
from tests.web.browser.conftest import DISABLE_LIVE_UPDATES
from tests.web.browser.shop import *  # noqa: F403  the `app` and `served` fixtures
from tests.web.browser.shop import open_live

pytestmark = pytest.mark.system

NewPage = Callable[..., Any]


def open_stale(new_page: NewPage, address: str) -> Any:
    page = new_page()
    page.add_init_script(DISABLE_LIVE_UPDATES)
    page.goto(address)
    return page


@pytest.mark.smoke
def test_form_that_is_sent_several_times_at_once_acts_once(new_page: NewPage, served: str, app: App):
    app.schedules.upsert_by_name("nightly", "mail.send", {"to": "ann"}, cron="0 3 * * *", overlap="allow")
    page = open_live(new_page(), f"{served}/schedules/nightly")
    button = page.locator("button:text-is('Run now')")
    action, fields = button.evaluate("({ form }) => [form.action, Object.fromEntries(new FormData(form))]")

    def send(_: int) -> int:
        with urlopen(action, urlencode(fields).encode()) as response:
            return response.status

    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(send, range(3))) == [200] * 3
    button.click()
    assert "was not repeated" in page.inner_text(".said")
    assert len(app.jobs.list()) == 1
    button.click()
    page.wait_for_selector(".said:has-text('triggered')")
    assert len(app.jobs.list()) == 2


def test_double_click_shows_the_new_token_and_reload_creates_no_other(new_page: NewPage, served: str, app: App):
    page = open_live(new_page(), f"{served}/audit")
    page.fill("[name=name]:visible", "otto")
    latency = {"offline": False, "latency": 300, "downloadThroughput": -1, "uploadThroughput": -1}
    network = page.context.new_cdp_session(page)
    network.send("Network.enable")
    network.send("Network.emulateNetworkConditions", latency)
    page.locator("text=Create token").evaluate("button => { button.click(); setTimeout(() => button.click(), 150) }")
    assert page.inner_text("[data-copy]").startswith("relet_")
    page.wait_for_load_state()
    page.reload()
    assert page.is_visible("text=Create token")
    assert [token.name for token in app.tokens.list()] == ["otto"]


def test_back_after_a_confirmed_action_shows_the_list(new_page: NewPage, served: str, app: App):
    app.enqueue_by_name("mail.send", {"to": "ann"}, delay="1h")
    page = open_live(new_page(), f"{served}/jobs")
    page.check("tbody input")
    page.click(".bulk [value=cancel]")
    page.wait_for_selector(".confirm")
    page.wait_for_load_state()
    page.click("button.strong")
    assert page.inner_text(".said") == "1 job cancelled."
    page.click("#links >> text=Queues")
    page.wait_for_url("**/queues")
    for _ in range(2):
        page.go_back()
        assert page.is_visible("#rows .badge:has-text('cancelled')")
    assert len(app.bulk.list()) == 1


def test_stale_limit_form_changes_only_the_edited_field(new_page: NewPage, served: str, app: App):
    app.queues["email"].limit(concurrency=4)
    page = open_stale(new_page, f"{served}/queues/email")
    app.queues["email"].limit(concurrency=1)
    page.fill("[name=rate]", "5/s")
    page.keyboard.press("Enter")
    assert page.inner_text(".said").startswith("email: now 1 at once, 5/s")
    page.press("[name=rate]", "Enter")
    page.wait_for_selector(".said:has-text('nothing was changed')")


@pytest.mark.smoke
def test_stale_pause_form_says_who_paused_meanwhile(new_page: NewPage, served: str, app: App):
    page = open_stale(new_page, f"{served}/queues/email")
    app.queues["email"].pause("incident 42", by="bob")
    page.fill("[name=until]", "10m")
    page.keyboard.press("Enter")
    question = page.inner_text(".confirm")
    assert "bob chose “pause”" in question
    assert "incident 42" in question
    assert app.queues["email"].status().paused_until is None
    page.click("button.strong")
    page.wait_for_selector(".said")
    assert app.queues["email"].status().paused_until is not None


def test_note_that_is_being_typed_does_not_overwrite_a_newer_one_unasked(new_page: NewPage, served: str, app: App):
    app.enqueue_by_name("mail.send", {"to": "bad"})
    work_off(app)
    address = f"{served}/dead?cause={app.dead.causes()[0].key}"
    page, other = open_live(new_page(), address), open_live(new_page(), address)
    page.fill(".head [name=note]", "mine")
    other.fill(".head [name=note]", "theirs")
    other.keyboard.press("Enter")
    page.wait_for_selector("text=Note by")
    page.click("text=Save note")
    assert "theirs" in page.inner_text(".confirm")


def test_throttle_of_a_paused_customer_is_shown_and_ends_separately(new_page: NewPage, served: str, app: App):
    app.customers.pause("acme", reason="import loop")
    page = open_live(new_page(), f"{served}/customers")
    page.fill("tr[data-k=acme] [name=rate]", "5/min")
    page.keyboard.press("Enter")
    page.wait_for_selector("tr[data-k=acme] .badge:has-text('5/min')")
    assert "import loop" in page.inner_text("tr[data-k=acme]")
    page.click("text=End throttle")
    until(lambda: [hold.reason for hold in app.customers.holds()] == ["import loop"])


def test_stale_resume_form_says_who_paused_the_customer_meanwhile(new_page: NewPage, served: str, app: App):
    app.customers.pause("acme", reason="import loop")
    page = open_stale(new_page, f"{served}/customers")
    app.customers.pause("acme", reason="fraud", by="bob")
    page.click("[aria-label='Resume acme']")
    assert "Meanwhile, bob" in page.inner_text("main")
    assert [hold.reason for hold in app.customers.holds()] == ["fraud"]


def test_adding_a_webhook_does_not_replace_one(new_page: NewPage, served: str, app: App):
    app.webhooks.add("https://hooks.example.com/in", ["job.dead"], name="billing")
    before = app.webhooks.list()
    page = open_live(new_page(), f"{served}/webhooks")
    page.click("text=Add a webhook")
    page.fill("[name=name]:visible", "billing")
    page.fill("[name=url]", "https://hooks.example.com/other")
    page.check("[value='*']")
    page.click("button:text-is('Add')")
    assert "already exists" in page.inner_text("#refusal")
    assert app.webhooks.list() == before


def test_enter_in_the_note_of_dead_letters_chooses_no_action(new_page: NewPage, served: str, app: App):
    app.enqueue_by_name("mail.send", {"to": "bad"})
    work_off(app)
    page = open_live(new_page(), f"{served}/dead")
    page.check("tbody input")
    page.evaluate("addEventListener('submit', (event) => { event.preventDefault(); window.sent = true })")
    page.fill(".bulk [name=note]", "known")
    page.keyboard.press("Enter")
    assert page.evaluate("window.sent") is None


@pytest.mark.smoke
def test_refused_approval_keeps_its_values_and_is_not_reported_as_sent(new_page: NewPage, served: str, app: App):
    flow = app.enqueue_by_name("order", {})
    work_off(app)
    page = open_live(new_page(), f"{served}/jobs/{flow.id}")
    page.get_by_label("Comment").fill("fine by me")

    def approve(amount: str, due: str = "") -> None:
        page.get_by_label("Amount").fill(amount)
        page.get_by_label("Due (optional)").fill(due)
        with page.expect_navigation():
            page.click("button:text-is('Approve')")

    approve("5000")
    assert page.inner_text("#refusal") == "Amount: enter at most 1000. Nothing was sent."
    approve("5", "31.12.")
    assert "like 2030-12-31" in page.inner_text("#refusal")
    assert app.audit(act="flows.emit") == []
    with app.worker():
        approve("13")
        assert "rejected this answer" in page.inner_text("#refusal")
        assert (page.get_by_label("Comment").input_value(), page.inner_text("#said")) == ("fine by me", "")
        approve("12")
        assert flow.result("60s") == 12
