"""Fill in and submit every form in a real browser, and check the pages after the server stops or the sign-in ends.

`forms.py` gives each form a name. The first test fails if this file does not mention one of those names.
"""

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from jinja2 import FunctionLoader

from relet import App, Context, Flow
from relet.operations import bulk_actions
from relet.operations.tokens import make_link, make_token
from relet.web.render import templates
from relet.web.request_pool import RequestPool
from relet.web.visitor import Role
from tests.app.work import work_off
from tests.operations.test_flows import declare
from tests.store.helpers import Worker
from tests.support.units import HOUR
from tests.support.waiting import until
from tests.support.web_server import ServerThread
from tests.web.browser.conftest import TIMEOUT_MS, sample_app
from tests.web.browser.forms import TEMPLATES, every_form, named

NewPage = Callable[..., Any]

FIELD_VALUES = {
    "name": "typed",
    "concurrency": "10",
    "per_worker": "2",
    "max_wait": "5m",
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
"""The text to type into each field, by field name. Other fields, such as those that a flow requests, get a digit."""
FIELDS = "input:not([type=hidden], [type=checkbox], [type=submit]), textarea"


def waiting(app: App) -> str:
    return f"/jobs/{app.enqueue_by_name('mail.send', {'to': 'x'}, delay='1h').id}"


def cancelled(app: App) -> str:
    job = app.enqueue_by_name("mail.send", {"to": "x"}, delay="1h")
    job.cancel()
    return f"/jobs/{job.id}"


def die(app: App, **options: Any) -> UUID:
    job = app.enqueue_by_name("mail.send", {"to": "bad"}, **options)
    work_off(app)
    return job.id


def dead(app: App) -> str:
    return f"/jobs/{die(app)}"


def cause(app: App) -> str:
    die(app)
    return f"/dead?cause={app.dead.causes(task='mail.send')[0].key}"


def causes(app: App) -> str:
    die(app)
    return "/dead?task=mail.send"


def muted(app: App) -> str:
    app.dead.mute(cause(app).partition("=")[2])
    return "/dead/muted"


def line(app: App) -> str:
    key = app.ids.job().hex()
    die(app, order=key)
    for _ in range(4):
        app.enqueue_by_name("mail.send", {"to": "ann"}, order=key, delay="1h")
    return f"/lines/{key}"


def flow(app: App, *, bug: bool = False) -> str:
    job = app.enqueue_by_name("order", {"bug": bug})
    work_off(app)
    return f"/jobs/{job.id}"


def broken_flow(app: App) -> str:
    return flow(app, bug=True)


def undone_flow(app: App) -> str:
    path = broken_flow(app)
    app.dead.undo(path.removeprefix("/jobs/"))
    work_off(app)
    return path


def flow_with_wrong_link(app: App) -> str:
    @app.task(name="export", retry=1)
    def export(flow: Flow) -> None:
        assert flow.step(str, name="link")

    job = app.enqueue_by_name("export", {})
    work_off(app)
    return f"/jobs/{job.id}"


def workers(app: App) -> str:
    """Register an active worker and its standby, which appear last on the workers page."""
    name = app.ids.job().hex()
    with app._shared_store.use() as store:
        for n in range(2):
            Worker(store, f"{name}-{n}", host="zz", seat=name, lease_us=HOUR)
    return "/workers"


def worker(app: App) -> str:
    with app._shared_store.use() as store:
        return f"/workers/{Worker(store, app.ids.job().hex(), lease_us=HOUR).info.worker}"


def lapsed(app: App) -> str:
    with app._shared_store.use() as store:
        Worker(store, "lapsed", lease_us=0)
    return "/workers"


def limit_key(app: App) -> str:
    app.enqueue_by_name("crm.sync", {"tenant": "bronze"})
    return "/limits/crm"


def own_limit(app: App) -> str:
    app.limits["zz"].set(concurrency=1)
    return "/limits"


def spent(app: App) -> str:
    app.budgets["small"].set("1 USD/day", queue="spends")
    app.enqueue_by_name("spend", {})
    work_off(app)
    return "/costs"


def delivery(app: App) -> str:
    """Create a cancelled webhook delivery and return the path of its page."""
    message = app.webhooks["ops"].test()
    app.jobs.cancel(task="webhooks:deliver")
    return f"/deliveries/{message}"


def deliveries(app: App) -> str:
    delivery(app)
    return "/webhooks"


def postponed_delivery(app: App) -> str:
    message = app.webhooks["ops"].test()
    app.jobs.snooze(app.jobs.list(task="webhooks:deliver")[0].id, "1h")
    return f"/deliveries/{message}"


def postponed_deliveries(app: App) -> str:
    postponed_delivery(app)
    return "/webhooks"


def failed_batch(app: App) -> str:
    with app.batch("failed") as batch:
        batch.add(app.tasks["mail.send"].call(to="bad"))
    work_off(app)
    return f"/batches/{batch.id}"


def done(app: App) -> str:
    waiting(app)
    return f"/bulk/{app.bulk.start('prioritize', priority='low', task='mail.send').id}"


def actions(app: App) -> str:
    done(app)
    return "/bulk"


def disabled(app: App) -> str:
    app.routines["tick"].disable()
    return "/routines"


def schedule(app: App) -> str:
    app.schedules.upsert_by_name("yearly", "mail.send", {"to": "ann"}, every="365d")
    return "/schedules/yearly"


def customer(app: App) -> str:
    app.enqueue_by_name("mail.send", {"to": "only"}, delay="1h", tags={"tenant": "zinc"})
    return "/customers"


def without_runs(place: str) -> Callable[[App], str]:
    """Return a setup function that cancels unfinished jobs.

    A routine or schedule cannot be triggered while its last run is unfinished.
    """

    def prepare(app: App) -> str:
        for queue in ("default", "email"):
            app.jobs.cancel(queue=queue, keep_steps=True)
        return place

    return prepare


def full_queue(app: App) -> str:
    app.enqueue_by_name("mail.send", {"to": "x"}, queue="purged", delay="1h")
    return "/queues/purged"


def on_hold(app: App) -> str:
    app.customers.hold("tin")
    return ""


def paused_and_throttled(app: App) -> str:
    app.customers.pause("lead", field="args.metal")
    app.customers.throttle("lead", "1/min", field="args.metal")
    return "/customers?field=args.metal"


def forgotten_queue(app: App) -> str:
    app.queues["forgotten"].pause()
    return "/silence?problem=queue_paused:forgotten"


FORMS_BY_PAGE: list[tuple[str | Callable[[App], str], str]] = [
    (
        "/queues/email",
        "queue:queues.limit queue:queues.share queue:queues.unlimit queue:queues.pause queue:queues.resume",
    ),
    ("/queues/email", "queue:queues.limit#2"),
    ("/queues/email", "queue:queues.drain queue:queues.resume"),
    ("/queues", "queues_table:queues.pause queues_table:queues.resume"),
    (limit_key, "limit:limits.set limit:limits.pause limit:limits.resume"),
    ("/limits", "limits:breakers.close limits:breakers.open limits:breakers.reset"),
    (own_limit, "limits:limits.pause limits:limits.resume limits:limits.forget"),
    (
        "/customers",
        "customers:customers.hold customers:customers.resume customers:customers.hold#2 customers:customers.resume",
    ),
    ("/customers", "customers:customers.hold#3 customers:customers.resume"),
    (paused_and_throttled, "customers:customers.resume#2"),
    ("/customers", "customers:customers.erase"),
    (on_hold, "problems:form"),
    (forgotten_queue, "silence:alerts.silence problems:alerts.unsilence"),
    ("/jobs?q=queue:email", "jobs:views.save jobs:views.delete jobs:jobs.enqueue"),
    (waiting, "job:jobs.prioritize job:jobs.snooze#2 job:jobs.snooze job:jobs.cancel"),
    (cancelled, "job:jobs.run-again#2 job:form job:jobs.delete"),
    (undone_flow, "job:jobs.run-again"),
    (dead, "job:dead.resolve#2 job:dead.resolve job:form"),
    (dead, "job:dead.retry"),
    (dead, "job:dead.delete"),
    (cause, "cause:dead.note cause:bulk.start"),
    (cause, "cause:bulk.start#2"),
    (causes, "dead:bulk.start"),
    (muted, "muted:dead.unmute"),
    (line, "line:jobs.cancel line_parts:lines.retry line_parts:lines.skip line_parts:lines.release"),
    (flow, "steps:flows.emit"),
    (flow, "steps:flows.skip"),
    (broken_flow, "steps:dead.undo"),
    (flow_with_wrong_link, "steps:dead.retry-from"),
    (workers, "workers:workers.promote workers:workers.drain workers:workers.stop#2 workers:workers.stop"),
    (worker, "worker:workers.drain worker:workers.stop"),
    (lapsed, "workers:leases.recover"),
    (without_runs("/routines"), "due:trigger due:pause due:resume"),
    (without_runs("/routines/tick"), "routine:trigger routine:pause routine:resume routine:disable routine:enable"),
    (disabled, "due:enable"),
    (without_runs("/schedules/nightly"), "routine:trigger routine:pause routine:resume routine:disable routine:enable"),
    (schedule, "routine:delete"),
    (failed_batch, "batch:bulk.start"),
    (postponed_delivery, "delivery:jobs.snooze"),
    (postponed_deliveries, "webhooks:jobs.snooze"),
    (delivery, "delivery:webhooks.redeliver"),
    (
        deliveries,
        "webhooks:webhooks.redeliver webhooks:webhooks.test webhooks:webhooks.disable webhooks:webhooks.enable",
    ),
    ("/webhooks", "webhooks:webhooks.rotate webhooks:webhooks.put webhooks:webhooks.delete"),
    (spent, "costs:budgets.lift costs:budgets.set costs:budgets.forget"),
    (done, "action:bulk.undo"),
    (actions, "bulk:bulk.undo"),
    ("/audit", "audit:tokens.add audit:tokens.revoke"),
    (customer, "customers:bulk.start"),
    (full_queue, "queue:form"),
]
"""Pairs of a page and the names of its forms.

The page is a path, or a setup function that returns the path. The forms are ordered so that each is present when the
test reaches it.
"""


def test_every_form_in_the_html_templates_has_a_test_in_this_file():
    sent = set(re.findall(r"(?<![\w=])\w+:[a-z][\w.#-]+", Path(__file__).read_text()))
    assert len(every_form()) > 90
    assert every_form() - sent == set()


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Iterator[App]:
    """One app for all forms. Each test creates the jobs that it changes."""
    with sample_app(tmp_path_factory.mktemp("forms")) as app:
        yield app


@pytest.fixture(scope="module")
def served(app: App) -> Iterator[str]:
    """Serve the dashboard with named forms, flows, and a task that records a cost."""

    @app.task(name="spend", queue="spends")
    def spend(ctx: Context) -> None:
        ctx.cost("2")

    declare(app)
    plain = templates().loader
    templates().loader = FunctionLoader(lambda name: named(name, (TEMPLATES / name).read_text()))
    with ServerThread(app, open_to_all=True) as server:
        yield server.base
    templates().loader = plain


@pytest.fixture(scope="module")
def page(browser: Any) -> Iterator[Any]:
    """Yield a shared page without JavaScript. Creating a browser profile takes as long as submitting several forms."""
    with browser.new_context(java_script_enabled=False, viewport={"width": 1_000, "height": 300}) as context:
        context.set_default_timeout(TIMEOUT_MS)
        yield context.new_page()


def idle(*_given: object) -> None: ...


def form(page: Any, name: str) -> Any:
    """Expand the collapsed sections and return the last form with this name."""
    page.evaluate("document.querySelectorAll('details:not(#display)').forEach((one) => (one.open = true))")
    return page.locator(f'[data-form="{name}"]').last


def press(page: Any, button: Any) -> None:
    """Press the button by keyboard, and accept the confirmation page if one appears."""
    with page.expect_navigation() as went:
        button.press("Enter")
    assert went.value.ok, page.inner_text("main")
    if page.locator(".confirm button.strong").count():
        press(page, form(page, "confirm:form").locator("button"))


def send(page: Any, name: str, **typed: str) -> None:
    found = form(page, name)
    for field, text in typed.items():
        found.locator(f"[name={field}]").fill(text)
    press(page, found.locator("button").first)


@pytest.mark.system
@pytest.mark.parametrize(("place", "names"), FORMS_BY_PAGE, ids=[names.split()[0] for _, names in FORMS_BY_PAGE])
def test_each_form_performs_its_action_with_all_fields_filled(
    page: Any, served: str, app: App, place: str | Callable[[App], str], names: str
):
    address = served + (place if isinstance(place, str) else place(app))
    for n, name in enumerate(names.split()):
        if not n or page.url != address:
            page.goto(address)
        found = form(page, name)
        assert found.count(), name
        for field in found.locator(FIELDS).all():
            field.fill(FIELD_VALUES.get(field.get_attribute("name"), "7"))
        for box in found.locator("[value='cause.new']").all():
            box.check()
        for choice in found.locator("select[name=task]").all():
            choice.select_option("crm.sync")
        for choice in found.locator("select[name=step]").all():
            choice.select_option("link")
        button = (page.locator("button[form=retry]") if name == "dead:bulk.start" else found.locator("button")).first
        act, before = button.evaluate("one => one.form.action").rpartition("/")[2], app.audit(limit=1)
        press(page, button)
        (last,) = app.audit(limit=1)
        assert (last.act, last.outcome, [last] != before) == (act, "done", True), name
        assert "did not work" not in page.inner_text("#said"), name


@pytest.mark.system
def test_submitting_a_filter_form_lists_only_the_matching_rows(new_page: NewPage, served: str, app: App):
    page, job = new_page(java_script_enabled=False), die(app, queue="filtered")
    die(app)
    page.goto(f"{served}/dead?view=open")
    send(page, "dead:form", queue="filtered", task="mail.send", error="mailbox", since="1h")
    assert [row.get_attribute("data-k") for row in page.locator("tbody tr").all()] == [str(job)]
    app.queues["filtered"].pause(by="eve")
    page.goto(f"{served}/audit")
    send(page, "audit:form", who="eve", act="queues.pause", subject="filtered")
    assert page.locator("table").first.locator("tbody tr").count() == 1
    page.goto(f"{served}/customers")
    send(page, "customers:form", field="args.to")
    assert page.is_visible("tr[data-k=bad]")
    for name in ("report-ann", "report-bob"):
        app.schedules.upsert_by_name(name, "mail.send", {"to": "ann"}, every="365d")
    page.goto(f"{served}/routines")
    send(page, "routines:form", search="-bob")
    assert page.locator("#schedules tbody tr").count() == 1
    page.goto(f"{served}/queues")
    send(page, "queues:form", search="FILTER")
    assert [row.get_attribute("data-k") for row in page.locator("tbody tr").all()] == ["filtered"]
    form(page, "base:form#2").locator("input").fill("queue:filtered")
    with page.expect_navigation():
        page.keyboard.press("Enter")
    assert page.inner_text("#rows h2").startswith("Found 1 job")


@pytest.mark.system
def test_user_can_mute_a_group_of_similar_failures_and_can_stop_a_bulk_action(
    new_page: NewPage, served: str, app: App, monkeypatch: pytest.MonkeyPatch
):
    page, key = new_page(java_script_enabled=False), cause(app).partition("=")[2]
    page.goto(f"{served}/dead")
    page.check(f"input[value='{key}']")
    page.fill(".bulk [name=note]", "known")
    press(page, form(page, "dead:dead.mute"))
    assert [(one.key, one.notes) for one in app.dead.muted()] == [(key, "known")]
    app.dead.unmute(key)
    monkeypatch.setattr(bulk_actions, "FOREGROUND_TIME_US", 0)
    monkeypatch.setattr(RequestPool, "repeat_in_background", idle)  # Otherwise the server would finish the action.
    action = app.bulk.start("cancel", task="mail.send")
    page.goto(f"{served}/bulk/{action.id}")
    send(page, "action:bulk.stop")
    assert app.bulk.get(action.id).state == "stopped"


@pytest.mark.system
def test_bulk_retry_in_the_dashboard_can_continue_after_running_out_of_time(
    new_page: NewPage, served: str, app: App, monkeypatch: pytest.MonkeyPatch
):
    page, job = new_page(java_script_enabled=False), die(app, queue="older")
    page.goto(f"{served}/jobs?q=queue:older")
    page.check("tbody input")
    page.locator(".bulk [value=retry]").evaluate(f"one => one.formAction = '{served}/do/dead.retry-matching'")
    with monkeypatch.context() as patch:
        patch.setattr("relet.web.perform.BULK_TIME_BUDGET_US", -1)
        page.click(".bulk [value=retry]")
        send(page, "confirm:form", typed="retry")
    send(page, "done:form")
    assert app.jobs.list(queue="older", state="ready")[0].id == job


@pytest.mark.system
def test_confirmation_of_a_cancel_offers_to_keep_the_steps(new_page: NewPage, served: str, app: App):
    page, path = new_page(java_script_enabled=False), flow(app)
    page.goto(served + path)
    with page.expect_navigation():
        form(page, "job:jobs.cancel").locator("button").press("Enter")
    assert "`pay` will be reversed by `refund`" in page.inner_text("main")
    send(page, "confirm:form#2")
    assert app.job(path.removeprefix("/jobs/")).state == "cancelled"
    assert "keep_steps" in app.job(path.removeprefix("/jobs/")).info().error


@pytest.mark.system
def test_forms_shared_by_all_pages_work(new_page: NewPage, served: str):
    """These are the display settings, the undo button and the help dialog."""
    page = new_page(java_script_enabled=False)
    page.goto(f"{served}/queues")
    for name, typed, seen in (
        ("base:form#3", {}, "html[data-theme=dark]"),
        ("base:form#5", {"zone": "Asia/Tokyo"}, "text=Display · Tokyo"),
        ("base:form#4", {}, "text=Display · UTC"),
    ):
        page.click("#display summary")
        send(page, name, **typed)
        assert page.is_visible(seen)
    page = new_page()
    page.goto(f"{served}/queues")
    send(page, "queues_table:queues.pause")
    send(page, "base:form#6")  # Undo
    assert page.inner_text(".said").partition(". ")[0].endswith("resumed")
    page.keyboard.press("?")
    form(page, "base:form#7").locator("button").click()
    assert not page.is_visible("#help")


@pytest.mark.system
@pytest.mark.usefixtures("served")
def test_sign_in_link_and_sign_out_button_work(new_page: NewPage, app: App):
    page = new_page(java_script_enabled=False)
    with app._shared_store.use() as store:
        link = make_link(store, Role.ADMIN, "the start")
    with ServerThread(app) as server:
        page.goto(f"{server.base.removesuffix('/admin/workers')}/sign-in/link?code={link.text}")
        send(page, "sign_in_link:form")
        send(page, "base:form")
        page.goto(server.base)
        assert form(page, "sign_in:form").is_visible()


@pytest.mark.system
def test_each_bulk_action_button_applies_its_action_to_the_selected_rows(new_page: NewPage, served: str, app: App):
    page = new_page(java_script_enabled=False)
    for _ in range(3):
        die(app)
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
                field.fill(FIELD_VALUES[field.get_attribute("name")])
            press(page, form(page, "jobs:form" if "q=" in place else "dead:form#2").locator(f"[value={verb}]"))
            until(lambda: app.bulk.list()[0].state == "done")
            assert (app.bulk.list()[0].verb, app.bulk.list()[0].done) == (verb, 1)


@pytest.mark.system
def test_rejected_form_can_be_corrected_and_resubmitted(new_page: NewPage, served: str):
    """Also check that Escape leaves a confirmation page."""
    page = new_page()
    page.goto(f"{served}/costs")
    page.fill("[name=name]:visible", "models")
    page.fill("[name=queue]", "email")
    page.fill("[name=amount]", "twenty")
    page.press("[name=amount]", "Enter")
    assert "twenty" in page.inner_text("[role=alert]")
    assert page.is_visible("nav")
    page.wait_for_selector("[name=amount][aria-invalid]:focus")
    send(page, "costs:budgets.set", amount="$20 per day")
    assert page.inner_text(".said") == "Budget models saved: $20.00/day."
    page.click("[aria-label='Remove models']")
    page.wait_for_selector(".confirm")
    page.wait_for_load_state()
    page.keyboard.press("Escape")
    page.wait_for_selector("tr[data-k=models]")


@pytest.mark.system
def test_local_time_zone_applies_to_displayed_and_typed_times(new_page: NewPage, served: str, app: App):
    page, job = new_page(timezone_id="America/Los_Angeles"), app.enqueue_by_name("mail.send", {"to": "x"}, delay="1h")
    page.goto(f"{served}/jobs/{job.id}")
    page.click("text=Display · UTC")
    press(page, page.locator("#local"))
    page.fill("[name=due]:visible", "2040-01-01T10:00")
    press(page, page.locator("button:text('Snooze')"))
    assert str(job.info().run_at) == "2040-01-01 18:00:00+00:00"
    assert page.is_visible("text=Display · Los Angeles")
    assert page.locator("time[title^='2040-01-01 10:00:00 PST']").count()


@pytest.mark.system
def test_open_page_shows_a_notice_when_its_token_is_revoked_or_the_server_goes_away(new_page: NewPage, app: App):
    page = new_page()

    def sign_in() -> str:
        with app._shared_store.use() as store:
            token = make_token(store, "ann", Role.OPERATOR, "admin")
        page.fill("[name=token]", token.text)
        page.press("[name=token]", "Enter")
        page.wait_for_selector("#live[data-state=live]")
        assert page.input_value("#q") == "state:dead queue:email"
        return token.id

    with ServerThread(app) as server:
        page.goto(f"{server.base}/jobs?q=state:dead+queue:email")
        app.tokens.revoke(sign_in())
        page.wait_for_selector("#live:has-text('Signed out')")
        page.click("#sign-in")
        sign_in()
    page.wait_for_selector("#live[data-state=away]:has-text('Not live')")
