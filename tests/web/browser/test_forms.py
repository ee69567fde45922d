"""Every form is filled in and sent in a real browser; and what happens when the server or the sign-in is gone."""

import re
from collections.abc import Callable
from typing import Any

import pytest

from relet import App
from relet.operations.tokens import make_token
from relet.operations.visitor import Role
from relet.web.site import make_site
from tests.support.pages import ROOT
from tests.support.waiting import until
from tests.web.browser.conftest import Served

pytestmark = pytest.mark.slow
NewPage = Callable[..., Any]

TYPED = {
    "name": "typed",
    "concurrency": "10",
    "per_worker": "2",
    "rate": "300/min",
    "reason": "a reason",
    "note": "a note",
    "until": "15m",
    "due": "2h",
    "delay": "5m",
    "lasts": "30d",
    "tenant": "gold",
    "value": "silver",
    "weight": "3",
    "amount": "20 USD/day",
    "queue": "email",
    "model": "large",
    "url": "https://hooks.example.com/other",
    "args": '{"tenant": "gold"}',
    "edited": '{"to": "eve", "n": 1}',
}
"""What is typed into a field of each name."""
FIELDS = "input:not([type=hidden], [type=checkbox]), textarea"
SENT = {
    "/queues/email": "queues.limit queues.share queues.unlimit queues.pause queues.resume queues.drain queues.resume",
    "/limits/crm": "limits.set limits.pause limits.resume",
    "/limits": "breakers.close breakers.open breakers.reset limits.pause limits.resume",
    "/customers": "customers.hold customers.resume",
    "/jobs?q=queue:email": "views.save views.delete jobs.enqueue",
    "/jobs/{waiting}": "jobs.prioritize jobs.snooze jobs.cancel jobs.run-again jobs.delete",
    "/dead?cause={cause}": "dead.note",
    "/jobs/{dead}": "dead.resolve dead.resolve dead.retry",
    "/jobs/{dead}?": "dead.delete",
    "/routines/tick": "routines.pause routines.resume routines.disable routines.enable",
    "/schedules/nightly": "schedules.trigger schedules.pause schedules.resume schedules.disable schedules.enable",
    "/schedules/nightly?": "schedules.delete",
    "/webhooks": "webhooks.disable webhooks.enable webhooks.rotate webhooks.put webhooks.delete",
    "/costs": "budgets.set budgets.forget",
    "/audit": "tokens.add tokens.revoke",
    "/queues/closed": "queues.purge",
}
"""The forms of each page, in an order in which each is there."""


def press(page: Any, button: Any) -> None:
    """Press it, and confirm if that is asked for."""
    with page.expect_navigation() as went:
        button.click()
    assert went.value.ok, page.inner_text("main")
    if page.locator("button.strong").count():
        press(page, page.locator("button.strong"))


@pytest.mark.parametrize("place", SENT)
def test_each_form_does_its_action_with_all_fields_filled_in(new_page: NewPage, served: str, app: App, place: str):
    page, waiting = new_page(java_script_enabled=False), app.enqueue_by_name("mail.send", {"to": "x"}, delay="1h")
    address = served + place.format(waiting=waiting.id, dead=app.dead.list()[0].id, cause=app.dead.causes()[0].key)
    for name in SENT[place].split():
        if page.url != address:
            page.goto(address)
        page.evaluate("document.querySelectorAll('details:not(#display)').forEach((one) => (one.open = true))")
        form = page.locator(f'form[action$="/do/{name}"]:not(#undo)').last
        for field in form.locator(FIELDS).all():
            field.fill(TYPED[field.get_attribute("name")])
        for box in form.locator("[value='cause.new']").all():
            box.check()
        press(page, form.locator("button"))
        assert [(one.act, one.outcome) for one in app.audit(limit=1)] == [(name, "done")]


def test_no_form_with_a_field_is_left_out():
    """Those of flows and lines have tests of their own."""
    texts = "".join(file.read_text() for file in (ROOT / "src/relet/web/templates").iterdir())
    named = set(re.findall(r'/do/((?!flows|lines)[\w.-]+)" class="fields', texts))
    assert len(named) > 10
    assert named <= set(" ".join(SENT.values()).split())


def test_each_button_for_selected_rows_starts_its_action(new_page: NewPage, served: str, app: App):
    page = new_page(java_script_enabled=False)
    app.enqueue_by_name("mail.send", {"to": "selected"})
    for place, verbs in (
        ("/jobs?q=args.to:selected", "snooze prioritize cancel"),
        ("/jobs?q=args.to:selected+state:cancelled", "again delete"),
        ("/dead?view=open&queue=email", "resolve retry delete"),
        ("/dead?view=resolved", "reopen"),
    ):
        for verb in verbs.split():
            page.goto(served + place)
            page.check("[data-all]" if "q=" in place else "tbody input")
            for field in page.locator(".bulk input").all():
                field.fill(TYPED[field.get_attribute("name")])
            press(page, page.locator(f".bulk [value={verb}]"))
            until(lambda: app.bulk.list()[0].state == "done")
            assert (app.bulk.list()[0].verb, app.bulk.list()[0].done) == (verb, 1)


def test_a_refused_form_is_corrected_in_place_and_escape_leaves_a_confirmation(new_page: NewPage, served: str):
    page = new_page()
    page.goto(f"{served}/costs")
    page.fill("[name=name]:visible", "models")
    page.fill("[name=queue]", "email")
    page.fill("[name=amount]", "twenty")
    page.press("[name=amount]", "Enter")
    assert "twenty" in page.inner_text("[role=alert]")
    assert page.is_visible("nav")
    page.fill("[name=amount]", "20 USD/day")
    page.click("text=Try again")
    assert page.inner_text(".said") == "Budget models saved."
    page.click("[aria-label='Remove models']")
    page.wait_for_url("**/do/*")
    page.keyboard.press("Escape")
    page.wait_for_selector("tr[data-k=models]")


def test_local_time_is_named_remembered_and_meant_by_what_is_typed(new_page: NewPage, served: str, app: App):
    page, job = new_page(timezone_id="America/Los_Angeles"), app.enqueue_by_name("mail.send", {"to": "x"}, delay="1h")
    page.goto(f"{served}/jobs/{job.id}")
    page.click("text=Display · UTC")
    press(page, page.locator("#local"))
    page.fill("[name=due]:visible", "2040-01-01T10:00")
    press(page, page.locator("button:text('Snooze')"))
    assert str(job.info().run_at) == "2040-01-01 18:00:00+00:00"
    assert page.is_visible("text=Display · Los Angeles")
    assert page.locator("time[title^='2040-01-01 10:00:00 PST']").count()


def test_a_page_says_when_its_token_is_revoked_and_when_the_server_is_gone(new_page: NewPage, app: App):
    page = new_page()

    def sign_in() -> str:
        with app.shared.use() as store:
            token = make_token(store, "ann", Role.OPERATOR, "admin")
        page.fill("[name=token]", token.text)
        page.press("[name=token]", "Enter")
        page.wait_for_selector("#live[data-state=live]")
        assert page.input_value("#q") == "state:dead queue:email"
        return token.id

    with Served(make_site(app)) as server:
        page.goto(f"{server.base}/jobs?q=state:dead+queue:email")
        app.tokens.revoke(sign_in())
        page.wait_for_selector("#live:has-text('Signed out')")
        page.click("#sign-in")
        sign_in()
    page.wait_for_selector("#live[data-state=away]:has-text('Not live')")
