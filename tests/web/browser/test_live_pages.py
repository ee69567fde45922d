"""Test that an open page shows what a reload would show, and that its updates do not disturb the user."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from relet import App
from tests.app.work import work_off
from tests.store.helpers import Worker
from tests.support.units import HOUR
from tests.support.waiting import until
from tests.support.web_server import live_page_paths
from tests.web.browser.shop import *  # noqa: F403  the `app` and `served` fixtures
from tests.web.browser.shop import open_live

pytestmark = pytest.mark.system

NewPage = Callable[..., Any]

CONTENT = """() => [...document.querySelectorAll("#links, #links *, #page, #page *")].map((element) => {
  const copy = element.cloneNode();
  copy.classList.remove("flash");
  if (!copy.classList.length) copy.removeAttribute("class");
  if (copy.matches("[name=once], [name=seen_at]")) copy.value = Boolean(copy.value);
  const attributes = [...copy.attributes].filter(({ name }) => name !== "open").map(({ name, value }) => `${name}=${value}`);
  const text = [...element.childNodes].filter((node) => node.nodeType === Node.TEXT_NODE).map((node) => node.data);
  const value = element.matches("input:not([type=hidden]), select, textarea") ? element.value : "";
  return [element.tagName, ...attributes.sort(), text.join("").replace(/[\\d.]+m?s\\b/g, "seconds"), value].join(" ");
})"""
"""Describes each element of a page. It leaves out counts of seconds, and which sections are open."""


def finish(app: App, flow: Any) -> None:
    app.flows.emit("approval", {"approved": True, "amount": 7})
    with app.worker(queues=["default"], webhook_slots=0):
        assert flow.result("60s") == 7


def respond(html: str, route: Any, *_request: object) -> None:
    route.fulfill(body=html, content_type="text/html")


def never_respond(_route: object) -> None: ...


def test_every_kind_of_live_page_equals_the_reloaded_page(
    new_page: NewPage, served: str, app: App, errors: list[str], monkeypatch: pytest.MonkeyPatch
):
    @app.routine(every="1h", name="tick")
    def tick() -> None: ...

    with app.worker(queues=["none"], webhook_slots=0):  # A starting worker saves the app's declarations.
        until(app.routines.list)
    app.schedules.upsert_by_name("nightly", "mail.send", {"to": "ann"}, cron="0 3 * * *")
    app.webhooks.add("https://hooks.example.com/in", ["job.dead"], name="ops")
    delivery = app.webhooks["ops"].test()
    flow = app.enqueue_by_name("order", {})
    app.enqueue_by_name("mail.send", {"to": "bad"})
    work_off(app)
    job = app.enqueue_by_name("mail.send", {"to": "ann"}, order="line")
    app.enqueue_by_name("crm.sync", {"tenant": "acme"})
    with app.batch("import") as batch:
        batch.add_many(app.tasks["mail.send"].call(to=to) for to in ("ann", "bad"))
    action = app.bulk.start("prioritize", priority="low", task="mail.send")
    with app._shared_store.use() as store:
        worker = Worker(store, "w1", lease_us=HOUR)
    paths = live_page_paths() | {
        "job": f"/jobs/{job.id}",
        "flow": f"/jobs/{flow.id}",
        "batch": f"/batches/{batch.id}",
        "line": "/lines/line",
        "queue": "/queues/email",
        "worker": f"/workers/{worker.info.worker}",
        "routine": "/routines/tick",
        "schedule": "/schedules/nightly",
        "action": f"/bulk/{action.id}",
        "limit": "/limits/crm",
        "delivery": f"/deliveries/{delivery}",
    }
    page = new_page()
    # The test's browser cannot afford thirty open pages, so each one is served again later from this copy.
    earlier = {path: page.request.get(served + path).text() for path in paths.values()}

    finish(app, flow)
    app.routines["tick"].trigger()
    app.schedules["nightly"].trigger()
    work_off(app)
    app.dead.mute(app.dead.causes()[0].key)
    app.bulk.undo(action.id)
    app.jobs.cancel(task="webhooks:deliver")
    app.queues["email"].limit(concurrency=2)
    app.queues["email"].pause("a storm")
    app.limits["crm"].set(concurrency=3)
    app.customers.hold("acme")
    app.budgets["small"].set("100 USD/day", queue="email")
    app.workers.drain(worker.info.worker)
    with app._shared_store.use() as store:  # Ages must not change between the two readings.
        now = store.now()
        monkeypatch.setattr(type(store), "now", staticmethod(lambda: now))

    for name, path in paths.items():
        page.route(served + path, partial(respond, earlier[path]), times=1)
        updated = open_live(page, served + path).evaluate(CONTENT)
        page.route("**/events?*", never_respond, times=1)  # Read the reloaded page before any update.
        page.reload()
        assert updated == page.evaluate(CONTENT), name
        page.unroute_all()
    assert errors == []


@pytest.mark.smoke
def test_focused_cancel_button_does_not_become_run_again(new_page: NewPage, served: str, app: App):
    flow = app.enqueue_by_name("order", {})
    work_off(app)
    page = open_live(new_page(), f"{served}/jobs/{flow.id}")
    page.focus("button:text-is('Cancel')")
    finish(app, flow)
    page.wait_for_selector("h2:text-is('Result')")
    assert page.is_visible("button:text-is('Run again')")
    assert page.evaluate("document.activeElement.tagName") == "BODY"


def test_resume_of_a_customer_works_after_another_form_has_appeared(new_page: NewPage, served: str, app: App):
    app.customers.hold("acme")
    page = open_live(new_page(), f"{served}/customers")
    page.fill("tr[data-k=acme] [name=rate]", "5/m")
    app.enqueue_by_name("crm.sync", {"tenant": "acme"})
    page.wait_for_selector("text=Cancel jobs")
    page.keyboard.type("in")
    assert page.input_value("tr[data-k=acme] [name=rate]") == "5/min"
    page.click("button:text-is('Resume')")
    page.wait_for_selector(".said")
    assert not app.customers.holds()


def test_update_changes_only_the_fields_that_the_user_has_not_edited(new_page: NewPage, served: str, app: App):
    app.queues["email"].limit(concurrency=4)
    page = open_live(new_page(), f"{served}/queues/email")
    page.fill("[name=rate]", "5/")
    app.queues["email"].limit(concurrency=1)
    app.queues["email"].pause()
    page.wait_for_selector("button:text-is('Pause')", state="detached")
    assert page.input_value("[name=concurrency]") == "1"
    page.keyboard.type("s\n")
    assert page.inner_text(".said").startswith("email: now 1 at once, 5/s")


def test_update_keeps_a_choice_and_waits_for_selected_text(new_page: NewPage, served: str, app: App):
    job = app.enqueue_by_name("mail.send", {"to": "ann"}, delay="1h")
    page = open_live(new_page(), f"{served}/jobs/{job.id}")
    page.select_option("[name=priority]", "critical")
    page.locator(".head .id").select_text()
    page.wait_for_selector("#live:has-text('text is selected')")
    app.bulk.start("prioritize", priority="low", task="mail.send")
    page.evaluate("getSelection().removeAllRanges()")
    page.wait_for_selector("dd:text-is('low')")
    assert page.input_value("[name=priority]") == "critical"
