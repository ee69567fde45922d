"""Test keyboard use, use without JavaScript, and live updates in a real browser.

The dashboard is mounted below a path prefix.
"""

from collections.abc import Callable
from typing import Any

import pytest

from relet import App
from tests.app.work import work_off
from tests.support.waiting import until

pytestmark = pytest.mark.system


NewPage = Callable[..., Any]


@pytest.mark.smoke
def test_dead_job_can_be_found_and_retried_without_javascript(new_page: NewPage, served: str, app: App):
    job = app.enqueue_by_name("mail.send", {"to": "bad", "n": 4711})
    work_off(app)
    page = new_page(java_script_enabled=False)
    page.goto(f"{served}/jobs")
    page.fill("#q", "state:dead queue:email")
    page.press("#q", "Enter")
    page.click(f'tr[data-k="{job.id}"] a')
    assert page.url.endswith(f"/a/b/admin/workers/jobs/{job.id}")
    page.click("text=Retry >> nth=0")
    assert page.inner_text(".said") == "Job retried."
    assert job.info().state == "ready"
    job.cancel()


@pytest.mark.smoke
def test_dead_letters_can_be_retried_by_keyboard_and_retry_is_audited(
    new_page: NewPage, served: str, app: App, errors: list[str]
):
    jobs = [app.enqueue_by_name("mail.send", {"to": "bad", "n": n}, queue="keys") for n in range(3)]
    work_off(app)
    page = new_page()
    page.goto(served)
    keys = page.keyboard
    keys.press("g")
    keys.press("d")
    page.wait_for_url("**/dead")
    before = page.inner_text("tbody tr:first-child")
    assert "no mailbox 2" in before
    keys.press("j")
    keys.press("x")
    count = page.inner_text("[data-picked]")
    assert count.startswith("1 cause, ")
    keys.press("r")
    page.wait_for_selector(".confirm")
    assert count.removeprefix("1 cause, ") in page.inner_text("main h2")
    page.wait_for_selector("button.strong:focus")
    keys.press("Enter")
    assert page.inner_text(".said").endswith(" jobs retried.")
    assert all(job.info().state == "ready" for job in jobs)
    keys.press("g")
    keys.press("a")
    page.wait_for_url("**/audit")
    assert "bulk.start" in page.inner_text("tbody tr:first-child")
    assert errors == []
    work_off(app)


@pytest.mark.smoke
def test_live_update_preserves_focus_input_and_scroll_position(new_page: NewPage, served: str, app: App):
    job = app.enqueue_by_name("mail.send", {"to": "bad", "n": 1}, queue="live")
    work_off(app)
    page = new_page(viewport={"width": 1280, "height": 400})
    page.goto(f"{served}/jobs/{job.id}")
    page.wait_for_selector("#live[data-state=live]")
    page.evaluate("document.querySelector('details.attempt').open = false")
    page.click("text=Retry with other arguments")
    page.fill("textarea[name=edited]", '{"to": "nobody')
    page.evaluate("window.scrollTo(0, 120)")
    page.evaluate(
        "window.patches = 0;"
        "new MutationObserver(() => window.patches++).observe("
        "document.querySelector('[data-live=facts]'), {subtree: true, childList: true, characterData: true})"
    )
    page.wait_for_function("() => window.patches > 0")
    kept = page.evaluate(
        "[document.activeElement.name, document.activeElement.value, window.scrollY, "
        "document.querySelector('details.attempt').open, document.querySelectorAll('details.card')[0].open]"
    )
    assert kept == ["edited", '{"to": "nobody', 120, False, True]
    app.dead.retry(job.id)
    page.wait_for_selector('[data-live=facts] .badge:has-text("ready")')
    job.cancel()
    page.wait_for_selector('[data-live=facts] .badge:has-text("cancelled")')


def test_auto_updating_job_list_shows_new_rows_only_after_a_click_and_keeps_the_selection(
    new_page: NewPage, served: str, app: App
):
    app.enqueue_by_name("mail.send", {"to": "first"}, queue="jumpy", delay="1h")
    page = new_page()
    page.goto(f"{served}/jobs?q=queue:jumpy")
    page.wait_for_selector("#live[data-state=live]")
    page.check("tbody tr:first-child input")
    second = app.enqueue_by_name("mail.send", {"to": "second"}, queue="jumpy", delay="1h")
    page.wait_for_selector("#new:has-text('1')")
    assert page.locator("tbody tr").count() == 1
    page.click("#new")
    assert page.locator("tbody tr").count() == 2
    assert page.get_attribute("tbody tr:first-child", "data-k") == str(second.id)
    assert page.is_checked("tbody tr:nth-child(2) input")
    assert not page.is_checked("tbody tr:nth-child(1) input")
    second.cancel()
    page.wait_for_selector('tbody tr:first-child .badge:has-text("cancelled")')


def test_keyboard_shortcuts_pause_live_updates_and_switch_the_theme(new_page: NewPage, served: str, app: App):
    page = new_page(color_scheme="light")
    page.goto(f"{served}/queues")
    page.wait_for_selector("#live[data-state=live]")
    page.keyboard.press("p")
    assert page.inner_text("#live") == "Paused"
    app.enqueue_by_name("mail.send", {"to": "x"}, queue="unseen", delay="1h")
    page.keyboard.press("t")
    assert page.evaluate("document.documentElement.dataset.theme") == "dark"
    assert page.locator("text=unseen").count() == 0
    until(lambda: page.evaluate("document.cookie.includes('relet_theme=dark')"))
    page.reload()
    assert page.evaluate("document.documentElement.dataset.theme") == "dark"
    page.wait_for_selector("text=unseen")
